"""Where each request of a client goes."""

import pytest

from leto.kv.errors import WRONG_TYPE
from leto.resp import OK, ErrorReply, Simple
from leto.server import Limits
from leto.server.log.errors import OUT_OF_MEMORY as OOM
from leto.server.world import Transmit


def test_runs_of_one_kind_are_cut_where_the_kind_changes(world):
    client = world.client(world.founded())

    client.send("SET a 1", "SET b 2", "GET a", "MGET a b", "PING", "INCR a", "GET", "DBSIZE")

    assert [
        OK, OK, b"1", (b"1", b"2"), Simple("PONG"), 2,
        ErrorReply("ERR wrong number of arguments for 'get' command"), 2,
    ] == client.received()  # fmt: skip


def test_the_same_command_with_other_arguments_is_looked_at_again(world):
    client = world.client(world.founded())

    client.send("SET a 1", "SET a", "SET a 2", "set a 3", "GET a")

    arity = ErrorReply("ERR wrong number of arguments for 'set' command")
    assert [OK, arity, OK, OK, b"3"] == client.received()


@pytest.mark.parametrize(
    "pipeline, last_replies",
    [
        (["XADD x 1 f v", "XREAD BLOCK 1 STREAMS x $"], [b"1-0", None]),
        (["PUBLISH c early", "SUBSCRIBE c"], [0, (b"subscribe", b"c", 1)]),
        (["SET k v", "BLPOP k 0"], [OK, WRONG_TYPE]),
        (["RPUSH b 1", "RPUSH a 2", "BLPOP a b 0"], [1, (b"a", b"2")]),
        (["HELLO 3", "SUBSCRIBE c", "PUBLISH c m", "RESET"], [1, Simple("RESET")]),
        (["HELLO 3", "SET k v", "CLIENT TRACKING ON BCAST"], [OK, OK]),
    ],
)
@pytest.mark.parametrize("slowlog_threshold", [-1, 0])
def test_a_command_does_not_overtake_a_write_of_its_pipeline(
    world, pipeline, last_replies, slowlog_threshold
):
    client = world.client(world.founded())
    client.execute(f"CONFIG SET slowlog-log-slower-than {slowlog_threshold}")

    client.send(*pipeline)
    world.run(10)

    assert last_replies == client.received()[-2:]


def test_a_command_that_waits_for_a_write_is_counted_and_monitored_once(world):
    machine = world.founded()
    client, monitor = world.client(machine), world.client(machine)
    monitor.execute("MONITOR")

    client.send("SET k v", "INFO keyspace commandstats", "PING")

    _, info, _ = client.received()
    assert b"db0:keys=1," in info
    assert b"cmdstat_info:calls=1," in info
    assert ['"SET"', '"INFO"', '"PING"'] == [line.text.split()[3] for line in monitor.received()]


def test_nothing_behind_quit_is_served(world):
    machine = world.founded()
    client = world.client(machine)

    client.send("SET a 1", "QUIT", "SET a 2")

    assert b"1" == world.client(machine).execute("GET a")
    sent = [o.data for o in machine.orders if isinstance(o, Transmit)]
    assert b"+OK\r\n+OK\r\n" == sent[0]


def test_a_write_that_fits_no_frame_is_refused_and_its_neighbours_are_not(world):
    client = world.client(world.founded(limits=Limits(write_bytes_max=100)))

    client.send("SET a 1", "SET b " + "x" * 100, "SET c 3", "MGET a b c")

    refused = ErrorReply("ERR the command has 128 bytes, but the limit is 100")
    assert [OK, refused, OK, (b"1", None, b"3")] == client.received()


# --- limits of the data -------------------------------------------------------------------


def test_beyond_maxmemory_reads_and_deletions_go_on(world):
    machines = world.cluster()
    client = world.client(machines[0])
    assert OK == client.execute("SET a " + "x" * 1_000)
    release = "if\tredis.call('get',KEYS[1])=='1'then\treturn(redis.call('del',KEYS[1]))end"
    grow = "return(redis.call('append',KEYS[1],'x'))"
    assert OK == client.execute("SET lock 1")

    assert OK == client.execute("CONFIG SET maxmemory 1kb")

    client.send("SET b c", "GET a", "INCR n", "STRLEN a", "DEL b", "EXPIRE a 100")
    world.run(100)
    assert [OOM, b"x" * 1_000, OOM, 1_000, 0, 1] == client.received()
    assert OOM == client.execute("BLMOVE a b LEFT LEFT 1")
    assert 1 == client.execute(f"EVAL {release} 1 lock".replace("@", "\t"))
    assert "OOM command not allowed" in client.execute(f"EVAL {grow} 1 a").message
    client.send("MULTI", "DEL b", "EXEC", "MULTI", "SET b c", "EXEC")
    world.run(100)
    *_, refused, aborted = client.received()
    assert (OOM, "EXECABORT") == (refused, aborted.message.split()[0])
    assert {1_000} == {world.client(machine).execute("STRLEN a") for machine in machines}

    assert 1 == client.execute("DEL a")
    assert OK == client.execute("SET b c")


# --- what only its options make a write ---------------------------------------------------


def test_what_stores_nothing_is_read_at_a_follower(world):
    leader, follower, _ = world.cluster()
    client = world.client(leader)
    client.send("RPUSH l 2 1 3", "GEOADD g 1 1 here", "SET w_1 5")
    assert [3, 1, OK] == client.received()

    asked = [
        ("SORT l", (b"1", b"2", b"3")),
        ("SORT l BY w_* DESC", (b"1", b"3", b"2")),
        ("GEORADIUS g 1 1 5 km", (b"here",)),
        ("GEORADIUSBYMEMBER g here 5 km", (b"here",)),
        ("BITFIELD w_1 GET u8 0", (ord("5"),)),
    ]
    other = world.client(follower)

    assert [reply for _, reply in asked] == [other.execute(command) for command, _ in asked]
    assert "not leader" in other.execute("SORT l STORE sorted").message
    assert "not leader" in other.execute("BITFIELD w_1 SET u8 0 1").message
    assert 3 == client.execute("SORT l STORE sorted")
