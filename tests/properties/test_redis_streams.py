from hypothesis import given
from hypothesis import strategies as st

from leto.levels import REDIS_8_LEVEL
from tests.support.redis_agreement import MANY_COMMANDS, VALUES, any_case, assert_agreement

IDS = [b"%d-%d" % (time_ms, number) for time_ms in (1, 8, 9, 9) for number in range(5)]
LAST = b"%d-%d" % (2**64 - 1, 2**64 - 1)
BOUNDS = [b"-", b"+", b"(", b"(-", b"0", b"9", b"(9", b"9-1", b"(9-3", b"(0-0", b"(" + LAST]
WORDS = {
    "key": st.sampled_from([b"a"] * 9 + [b"b"]),
    "consumer": st.sampled_from([b"alice", b"bob"]),
    "value": VALUES,
    "id": st.sampled_from(IDS),
    "after": st.sampled_from([*IDS, b"0", b"9", b"01-+1", b"1-", b"-1", b"5-*", b"", b"$", b">"]),
    "high": st.sampled_from([b"9-50", b"9-60", b"x"]),  # Redis 7.0 goes back below deleted entries
    "bound": st.sampled_from(BOUNDS),
    "count": st.sampled_from([b"0", b"1", b"2", b"3", b"3", b"-1", b"x"]),
    "idle": st.sampled_from([b"0", b"0", b"0", b"100000", b"-1", b"x"]),
}
# Redis 7.0 creates consumers only when they get an entry: here they are there from the beginning.
BEFORE = """
XGROUP CREATE a g 0 MKSTREAM ENTRIESREAD 0
XGROUP CREATECONSUMER a g alice
XGROUP CREATECONSUMER a g bob
"""
REQUESTS = """
XADD key 9-* value value
XADD key 9-* value value
XADD key 9-* value value value value
XADD key after value value
XADD key NOMKSTREAM id value value value
XADD key MAXLEN = count 9-* value value
XADD key MINID after 9-* value value
XADD key MAXLEN ~ count LIMIT count 9-* value value
XADD key LIMIT count 9-* value value
XTRIM key MAXLEN count
XTRIM key MINID ~ id LIMIT count
XTRIM key MINID = id LIMIT count
XDEL key id id
XDEL key id after
XSETID key high
XSETID key high ENTRIESADDED count MAXDELETEDID id
XLEN key
XRANGE key bound bound
XRANGE key bound bound COUNT count
XREVRANGE key bound bound COUNT count
XREVRANGE key bound bound
XREAD COUNT count STREAMS key after
XREAD STREAMS key key 0 after
XREAD BLOCK x STREAMS key after
XREAD NOACK STREAMS key after
XREADGROUP GROUP g consumer STREAMS key >
XREADGROUP GROUP g consumer STREAMS key >
XREADGROUP GROUP g consumer COUNT count STREAMS key >
XREADGROUP GROUP g consumer NOACK STREAMS key >
XREADGROUP GROUP g consumer STREAMS key key 0 after
XACK key g id id
XPENDING key g
XPENDING key g bound bound count
XPENDING key g bound bound count consumer
XPENDING key g IDLE idle bound bound count
XCLAIM key g consumer idle id id
XCLAIM key g consumer 0 id id FORCE IDLE idle
XCLAIM key g consumer 0 id JUSTID LASTID id
XCLAIM key g consumer 0 id RETRYCOUNT count TIME idle
XAUTOCLAIM key g consumer idle bound
XAUTOCLAIM key g consumer 0 bound COUNT count JUSTID
XGROUP SETID key g after
XGROUP SETID key g id ENTRIESREAD count
XGROUP CREATE a g after
XGROUP CREATE b h after
XGROUP DELCONSUMER key g
XGROUP x key g
XINFO STREAM key
XINFO STREAM key FULL COUNT count
XINFO GROUPS key
XINFO CONSUMERS key g
TYPE key
DEL b
SET b value
"""


def spoken(line):
    """Requests of that form: a word of `WORDS` stands for any of its kind."""
    return st.tuples(
        *[
            any_case(word.encode()) if word.isupper() else WORDS.get(word, st.just(word.encode()))
            for word in line.split()
        ]
    )


@given(st.lists(st.sampled_from(REQUESTS.split("\n")[1:-1]).flatmap(spoken), min_size=40))
@MANY_COMMANDS
def test_streams_are_answered_as_redis_does(redis, requests):
    begun = [tuple(line.encode().split()) for line in BEFORE.split("\n")[1:-1]]

    # From the next level on, groups count what they have read as Redis 8 does.
    assert_agreement(redis, [*begun, *requests], REDIS_8_LEVEL - 1)
