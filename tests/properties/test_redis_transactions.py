"""Two clients of Leto and two of redis-server send the same transactions and scripts."""

from hashlib import sha1

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from leto.resp import OK
from leto.server import WriteMode
from tests.leto.server.conftest import World
from tests.support.concurrent_clients import HASH_TAGS
from tests.support.redis_agreement import MANY_COMMANDS, Redis

SCRIPT = "return(redis.call('EXISTS',KEYS[1]))"
DIGEST = sha1(SCRIPT.encode()).hexdigest()
# Each key begins with `@`, which stands for a hash tag.
KEYS = st.sampled_from(["@a", "@b", "@h"])
KEY_COMMANDS = st.one_of(
    *[KEYS.map(f"{word} {{}}".format) for word in ["INCR", "GET", "DEL"]],
    KEYS.map("SET {} 1".format),
    st.sampled_from(["HSET @h f 1", "RPUSH @l 1 2", "ZADD @z 1 a 2.5 b", "GEOPOS @none a"]),
    st.sampled_from(["BLPOP {} @l", "BRPOP @l {}", "BZPOPMIN {} @z", "BLMOVE @l @l LEFT RIGHT"])
    .flatmap(lambda command: KEYS.map(command.format))
    .map("{} 0.001".format),
    st.sampled_from(
        ["BLMPOP 0.001 2 @m @l LEFT COUNT 2", "BZMPOP 0.001 1 @z MAX", "BLMPOP x 1 @l UP"]
    ),
    st.sampled_from([f"EVAL {SCRIPT} 1 @a", f"EVALSHA {DIGEST} 1 @a"]),
)
LOCAL_COMMANDS = st.sampled_from(["SELECT 0", "SELECT 1", "SELECT 99", "PING", "UNWATCH"])
COMMANDS = st.one_of(
    KEY_COMMANDS,
    LOCAL_COMMANDS,
    st.sampled_from(["MULTI", "EXEC", "DISCARD", "NOSUCH"]),
    st.lists(KEYS, min_size=1, max_size=2).map(" ".join).map("WATCH {}".format),
)


@st.composite
def optimistic_updates(draw):
    """One client watches a key, either client uses keys, and the first sends a transaction."""
    client, key = draw(st.integers(0, 1)), draw(KEYS)
    undone = st.just([f"SET {key} 1", f"DEL {key}"])
    between = draw(undone | st.lists(KEY_COMMANDS | LOCAL_COMMANDS, max_size=3))
    queued = draw(st.lists(KEY_COMMANDS | LOCAL_COMMANDS, min_size=1, max_size=3))
    return [
        (client, f"WATCH {key}"),
        *[(draw(st.integers(0, 1)), command) for command in between],
        *[(client, command) for command in ["MULTI", *queued, "EXEC"]],
    ]


SINGLE_COMMANDS = st.lists(st.tuples(st.integers(0, 1), COMMANDS), min_size=1, max_size=5)
PROGRAMS = st.lists(optimistic_updates() | SINGLE_COMMANDS, min_size=3, max_size=5).map(
    lambda parts: [step for part in parts for step in part]
)


class Comparison:
    """Two connections to redis-server, and one to each of two nodes."""

    def __init__(self, redis, world, machines):
        redis.call(b"FLUSHALL")
        redis.call(b"SCRIPT", b"FLUSH")
        self.theirs = [Redis(redis.path) for _ in machines]
        self.ours = [world.client(machine) for machine in machines]
        for client in self.ours:
            client.execute("HELLO 3")

    def run(self, program, tag=""):
        """Compare the replies to a program, and then end its transactions and watches."""
        ending = [(client, end) for client in (0, 1) for end in ("DISCARD", "UNWATCH")]
        for client, template in [*program, *ending]:
            command = template.replace("@", tag)
            expected = self.theirs[client].call(*command.encode().split())
            assert expected == self.ours[client].execute(command), (command, tag, program)

    def close(self):
        for client in self.theirs:
            client.close()


@pytest.mark.parametrize("node_count", [1, 2])
@given(program=PROGRAMS)
@MANY_COMMANDS
def test_transactions_of_two_clients_are_answered_as_redis_does(redis, node_count, program):
    world = World()
    machines = world.cluster(node_count, writes=WriteMode.FORWARD)
    comparison = Comparison(redis, world, [machines[0], machines[-1]])

    comparison.run([*program, (0, "DBSIZE")])

    comparison.close()


@given(program=PROGRAMS)
@settings(MANY_COMMANDS, max_examples=MANY_COMMANDS.max_examples // 2)
def test_a_split_and_a_planned_stop_change_no_reply(redis, program):
    world = World()
    old, *new = world.cluster(4, writes=WriteMode.FORWARD, standalone=True)
    comparison = Comparison(redis, world, [old, new[0]])
    operator = world.client(old)
    comparison.run(program, HASH_TAGS[1])

    for machine in new:
        assert OK == operator.execute(f"RAFT ROLE {machine.name} LEARNER")
    assert OK == operator.execute("RAFT SPLIT 8192 id2 id3 id4")
    world.client(world.leader(new)).execute("RAFT TRANSFER id3")
    for tag in HASH_TAGS:
        comparison.run([(0, f"EVAL {SCRIPT} 1 @a"), (1, f"EVAL {SCRIPT} 1 @a"), *program], tag)

    # A node takes its watches with it, so a transaction that spans its end is rightly aborted.
    unwatched = [(client, command) for client, command in program if "WATCH @" not in command]
    new[1].ask_to_stop()
    comparison.run(unwatched, HASH_TAGS[1])
    world.run(1_000)
    assert new[1].has_ended
    comparison.run(program, HASH_TAGS[1])

    comparison.close()
