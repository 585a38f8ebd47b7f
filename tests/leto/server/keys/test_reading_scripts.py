"""A script that says `no-writes` is read at any node, as any other read is."""

import pytest

from leto.resp import OK, ErrorReply, encode_request
from leto.server import WriteMode

SCRIPT = b"#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])"
LIBRARY = b"""#!lua name=library
local function read(keys) return redis.call('GET', keys[1]) end
redis.register_function{function_name='read', callback=read, flags={'no-writes'}}"""


def ask(client, *words):
    client.send_raw(encode_request(words))
    for _ in range(1_000):
        for reply in client.received():
            return reply
        client.world.run(1)
    raise AssertionError("no reply")


@pytest.fixture
def nodes(world):
    leader, follower, _ = world.cluster(writes=WriteMode.READONLY)
    client = world.client(leader)
    assert OK == client.execute("SET key value")
    return client, world.client(follower)


def test_a_follower_that_takes_no_writes_runs_it(nodes):
    client, reader = nodes
    digest = ask(client, b"SCRIPT", b"LOAD", SCRIPT)
    assert b"library" == ask(client, b"FUNCTION", b"LOAD", LIBRARY)

    for words in (b"EVAL", SCRIPT), (b"EVALSHA", digest), (b"FCALL", b"read"):
        assert b"value" == ask(reader, *words, b"1", b"key")
        assert OK == ask(reader, b"MULTI")
        ask(reader, *words, b"1", b"key")
        assert (b"value",) == ask(reader, b"EXEC")


def test_it_adds_nothing_to_the_log_once_the_cluster_knows_it(world):
    leader = world.founded()
    client = world.client(leader)
    ask(client, b"EVAL", SCRIPT, b"1", b"key")
    ask(client, b"EVAL", b"return 1", b"0")
    digest = ask(client, b"EVAL", b"return redis.sha1hex(ARGV[1])", b"0", SCRIPT)
    applied = len(leader.applied)

    assert ask(client, b"EVAL", SCRIPT, b"1", b"key") is None
    assert ask(client, b"EVALSHA", digest, b"1", b"key") is None

    assert len(leader.applied) == applied


def test_it_cannot_write(nodes):
    script = b"#!lua flags=no-writes\nreturn redis.call('SET', KEYS[1], 'x')"

    for client in nodes:
        for _ in range(2):
            answer = ask(client, b"EVAL", script, b"1", b"key")
            assert isinstance(answer, ErrorReply)
            assert "Write commands are not allowed from read-only scripts" in answer.message
