from hypothesis import given
from hypothesis import strategies as st

from tests.leto.server.conftest import World
from tests.support.redis_agreement import MANY_COMMANDS, Redis

KEYS = st.sampled_from(["a", "b", "h"])
COMMANDS = st.one_of(
    *[st.just(word) for word in ["MULTI", "MULTI", "EXEC", "EXEC", "DISCARD", "UNWATCH", "PING"]],
    KEYS.map("WATCH {}".format),
    st.tuples(KEYS, KEYS).map(" ".join).map("WATCH {}".format),
    # No change that leaves a watched key as it was, which only Redis takes for one.
    *[KEYS.map(f"{word} {{}}".format) for word in ["INCR", "INCR", "GET", "GET"]],
    *[st.just(command) for command in ["HSET h f 1", "RPUSH l 1 2", "ZADD z 1 a 2.5 b"]],
    st.sampled_from(["BLPOP {} l", "BRPOP l {}", "BZPOPMIN {} z", "BLMOVE l l LEFT RIGHT"])
    .flatmap(lambda command: KEYS.map(command.format))
    .map("{} 0.001".format),
    st.sampled_from(["BLMPOP 0.001 2 m l LEFT COUNT 2", "BZMPOP 0.001 1 z MAX", "BLMPOP x 1 l UP"]),
    st.sampled_from(["SELECT 0", "SELECT 1", "SELECT 99", "NOSUCH", "DBSIZE"]),
)


@given(st.lists(st.tuples(st.booleans(), COMMANDS), min_size=15, max_size=25))
@MANY_COMMANDS
def test_transactions_of_two_clients_are_answered_as_redis_does(redis, commands):
    redis.call(b"FLUSHALL")
    world = World()
    machine = world.founded()
    theirs, ours = [Redis(redis.path), Redis(redis.path)], [world.client(machine) for _ in "ab"]
    for client in ours:
        client.execute("HELLO 3")

    for is_second, command in commands:
        expected = theirs[is_second].call(*command.encode().split())
        assert expected == ours[is_second].execute(command), (command, commands)

    for client in theirs:
        client.close()
