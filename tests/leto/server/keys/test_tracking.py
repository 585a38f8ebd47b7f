"""CLIENT TRACKING: who is told that which keys have changed."""

import pytest

from leto.resp import OK, Push, encode_request
from leto.steps import ELEMENTS_AT_ONCE


def told(keys):
    return Push((b"invalidate", keys))


@pytest.mark.parametrize(
    "options,own,others,messages",
    [
        ("", "GET a; GET gone", "SET a 1; SET b 1; SET a 2; SET gone 1", [(b"a",), (b"gone",)]),
        ("", "MGET a b", "MSET b 1 a 1", [(b"b",), (b"a",)]),
        ("", "MULTI; GET a; SET c 1; EXEC", "DEL a; SET c 2", [(b"a",)]),
        (
            "",
            "EVAL return(redis.call('GET',KEYS[1])) 1 a; EVAL return(1) 1 b",
            "MSET b 1 a 1",
            [(b"a",)],
        ),
        ("", "GET a", "FLUSHALL", [None]),
        ("OPTOUT", "CLIENT CACHING NO; PING; GET a", "SET a 1", [(b"a",)]),
        ("OPTOUT", "CLIENT CACHING NO; GET; GET a", "SET a 1", [(b"a",)]),
        ("OPTOUT", "CLIENT CACHING NO; MULTI; GET a; EXEC", "SET a 1", []),
        ("", "PEXPIRE a 50; GET a", "", [(b"a",)]),
        ("", "GET a; SET a 1", "", [(b"a",)]),
        ("NOLOOP", "GET a; SET a 1; GET b", "SET b 1", [(b"b",)]),
        ("NOLOOP", "GET a; RENAME a a", "SET a 1", [(b"a",)]),
        ("NOLOOP", "GET a; SETBIT a 0 0", "SET a 1; SET a 2", [(b"a",)]),
        ("OPTIN", "GET a; CLIENT CACHING YES; GET b; GET c", "MSET a 1 b 1 c 1", [(b"b",)]),
        (
            "OPTOUT",
            "GET a; CLIENT CACHING NO; GET b; GET c",
            "MSET a 1 b 1 c 1",
            [(b"a",), (b"c",)],
        ),
        ("BCAST PREFIX a PREFIX b", "", "MSET a1 1 c 1 b1 1 a2 1", [(b"a1", b"a2"), (b"b1",)]),
        ("BCAST", "CLIENT TRACKING OFF", "SET a 1", []),
    ],
)
def test_a_client_is_told_when_what_it_has_read_changes(world, options, own, others, messages):
    machine = world.founded()
    client, other = world.client(machine), world.client(machine)
    other.send("SET a 0")
    client.send("HELLO 3", f"CLIENT TRACKING ON {options}".strip(), *filter(None, own.split("; ")))

    other.send(*filter(None, others.split("; ")))
    world.run(100)

    pushed = [message for message in client.received() if isinstance(message, Push)]
    assert [told(keys) for keys in messages] == pushed


def test_another_connection_is_told_in_the_place_of_a_client_until_it_is_gone(world):
    machine = world.founded()
    client, hearer = world.client(machine), world.client(machine)
    hearer.send("SUBSCRIBE __redis__:invalidate")
    hearer.received()
    number = int(world.client(machine).execute("CLIENT ID")) - 1
    client.send("HELLO 3", f"CLIENT TRACKING ON REDIRECT {number}", "GET a", "SET a 1")
    assert [(b"message", b"__redis__:invalidate", (b"a",))] == hearer.received()

    hearer.disconnect()
    client.received()
    client.send("GET a", "SET a 2")

    assert Push((b"tracking-redir-broken", number)) == client.received()[-1]


def test_a_bound_on_the_keys_that_are_watched_is_kept_by_telling_that_they_changed(world):
    client = world.client(world.founded())
    client.send("HELLO 3", "CLIENT TRACKING ON", "MGET a b c")
    client.received()

    client.send("CONFIG SET tracking-table-max-keys 1")

    assert {told((b"a",)), told((b"b",))} == set(client.received()[:2])


def test_a_client_that_waits_is_told_at_once(world):
    machine = world.founded()
    client, other = world.client(machine), world.client(machine)
    client.send("HELLO 3", "CLIENT TRACKING ON", "GET a", "BLPOP nothing 0")
    client.received()

    other.execute("SET a 1")

    assert [told((b"a",))] == client.received()


READ = "return(redis.call('GET',KEYS[1])) 1"


@pytest.mark.parametrize(
    "options,commands,keys",
    [
        ("", [f"EVAL {READ} a", f"EVAL {READ} b"], [b"a", b"b"]),
        ("", [f"EVAL_RO {READ} a", f"EVAL_RO {READ} b"], [b"a", b"b"]),
        ("", ["EVAL return(1) 1 a", f"EVAL {READ} b"], [b"b"]),
        ("", ["MULTI", f"EVAL {READ} a", f"EVAL {READ} b", "EXEC"], [b"a", b"b"]),
        ("", ["MULTI", f"EVAL_RO {READ} a", f"EVAL_RO {READ} b", "EXEC"], [b"a", b"b"]),
        (" OPTIN", ["CLIENT CACHING YES", f"EVAL {READ} a", f"EVAL {READ} b"], [b"a"]),
        (" OPTOUT", ["CLIENT CACHING NO", f"EVAL {READ} a", f"EVAL {READ} b"], [b"b"]),
    ],
)
def test_each_script_of_a_pipeline_is_tracked(world, options, commands, keys):
    machine = world.founded()
    client = world.client(machine)
    client.send("HELLO 3", f"CLIENT TRACKING ON{options}")
    client.send(*commands)
    client.received()

    world.client(machine).execute("MSET a 1 b 1")

    assert [told((key,)) for key in keys] == client.received()


def test_a_change_during_a_long_read_only_transaction_is_told_after_its_reply(world):
    machine = world.founded()
    client, other = world.client(machine), world.client(machine)
    other.execute("RPUSH list" + " x" * 20 * ELEMENTS_AT_ONCE)
    client.send("HELLO 3", "CLIENT TRACKING ON", "MULTI", "GET a", "SORT_RO list ALPHA")
    client.received()
    connection = machine.node.status.clients.connected[client.connection]
    client.end.other.receive(encode_request([b"EXEC"]))
    world.step_until(lambda: connection.pending and connection.pending[0].is_result_fixed)

    other.send("SET a 1")

    reply, *pushed = client.received()
    assert reply[0] is None
    assert [told((b"a",))] == pushed


def test_a_key_evicted_from_the_table_is_invalidated_after_the_large_reply_that_read_it(world):
    client = world.client(world.founded())
    client.execute("RPUSH list" + " x" * 2 * ELEMENTS_AT_ONCE)
    client.execute("CONFIG SET tracking-table-max-keys 1")
    client.send("HELLO 3", "CLIENT TRACKING ON", "MULTI", "GET a", "LRANGE list 0 -1", "SET b 1")
    client.received()

    client.send("EXEC")

    _reply, *pushed = client.received()
    assert [told((b"a",))] == pushed


def test_the_id_of_another_nodes_client_is_unknown(world):
    _, first, second = world.cluster()
    foreign_id = [world.client(first) for _ in range(20)][-1].execute("CLIENT ID")
    client = [world.client(second) for _ in range(40)][-1]

    assert "does not exist" in client.execute(f"CLIENT TRACKING ON REDIRECT {foreign_id}").message
    assert 0 == client.execute(f"CLIENT KILL ID {foreign_id}")
    assert b"" == client.execute(f"CLIENT LIST ID {foreign_id}")
    assert foreign_id < 2**53


@pytest.mark.extended
@pytest.mark.parametrize("option", ["", " NOLOOP"])
def test_invalidations_that_take_steps_precede_the_next_read_of_their_batch(world, option):
    machine = world.founded()
    reader, writer = world.client(machine), world.client(machine)
    keys = " ".join(map(str, range(2 * ELEMENTS_AT_ONCE)))
    last_key = 2 * ELEMENTS_AT_ONCE - 1
    for client in (reader, writer):
        client.send("HELLO 3", f"CLIENT TRACKING ON{option}", f"EXISTS {keys}")
        world.run(10)
        client.received()

    writer.send(f"MSET {keys.replace(' ', ' old ')} old", f"GET {last_key}", "SET other 1")
    world.run(10)
    own_messages = writer.received()
    reader.send(f"SET {last_key} new")
    world.run(10)

    assert {told((key,)) for key in keys.encode().split()} <= set(reader.received())
    assert (b"old", OK) == tuple(own_messages[-2:])
    assert bool(option) == (not any(isinstance(message, Push) for message in own_messages))
    assert [told((b"%d" % last_key,))] == writer.received()


@pytest.mark.extended
def test_all_of_many_keys_that_expire_together_are_reported_before_a_later_write(world):
    machine = world.founded()
    client, cache, subscriber = (world.client(machine) for _ in range(3))
    keys = [b"%d" % number for number in range(2 * ELEMENTS_AT_ONCE)]
    client.execute(b"MSETEX %d %b v PX 100" % (len(keys), b" v ".join(keys)))
    client.execute("CONFIG SET notify-keyspace-events Ex$")
    cache.send("HELLO 3", "CLIENT TRACKING ON BCAST")
    subscriber.execute("PSUBSCRIBE __keyevent@*")
    cache.received()

    world.step_until(lambda: machine.log.applier.is_mid_entry)
    blocked = world.client(machine)
    blocked.send("SELECT 3", "BLPOP queue 0")
    client.execute("SET later 1")

    expected = [*sorted(keys), b"later"]
    assert expected == [message[-1] for message in subscriber.received()]
    assert expected == [key for push in cache.received() for key in push.members[1]]


def test_a_prefix_stays_followed_when_another_client_stops_following_it(world):
    machine = world.founded()
    stays, leaves = world.client(machine), world.client(machine)
    stays.send("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX ab", "CLIENT TRACKING ON BCAST PREFIX c")
    leaves.send("CLIENT TRACKING ON BCAST PREFIX ab PREFIX de", "CLIENT TRACKING OFF")
    stays.received()

    leaves.send("MSET a 1 ab 1 abc 1 c 1 de 1")

    assert [told((b"ab", b"abc")), told((b"c",))] == stays.received()


def test_a_client_that_starts_again_after_reading_many_keys_is_told_only_of_its_new_reads(world):
    client = world.client(world.founded())
    keys = " ".join(map(str, range(2 * ELEMENTS_AT_ONCE)))
    client.send("HELLO 3", "CLIENT TRACKING ON", f"EXISTS {keys}")
    client.send("CLIENT TRACKING OFF", "CLIENT TRACKING ON", "GET 0", "SET 1 new")
    assert not any(isinstance(reply, Push) for reply in client.received())

    client.send("MSET 0 new 2 new")

    assert [OK, told((b"0",))] == client.received()
