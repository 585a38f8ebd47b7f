"""Error texts, counters and parameters that programs expect of Redis 7.4."""

import pytest

from leto.resp import OK, ErrorReply, Simple
from leto.server import WriteMode
from tests.leto.server.admin.test_info import fields


@pytest.fixture
def machine(world):
    return world.founded()


@pytest.fixture
def admin(world, machine):
    return world.client(machine)


@pytest.fixture
def bob(world, machine, admin):
    assert OK == admin.execute("ACL SETUSER bob on nopass ~a &a +get +publish")
    client = world.client(machine)
    assert OK == client.execute("AUTH bob any")
    return client


def test_denials_have_the_texts_of_redis(admin, bob):
    no_set = "User bob has no permissions to run the 'set' command"

    assert ErrorReply(f"NOPERM {no_set}") == bob.execute("SET a 1")
    assert ErrorReply("NOPERM No permissions to access a key") == bob.execute("GET b")
    assert ErrorReply("NOPERM No permissions to access a channel") == bob.execute("PUBLISH b 1")
    assert no_set.encode() == admin.execute("ACL DRYRUN bob SET a 1")
    no_key = b"User bob has no permissions to access the 'b' key"
    assert no_key == admin.execute("ACL DRYRUN bob GET b")


def test_info_counts_denials_until_resetstat(admin, bob):
    def counts():
        stats = fields(admin, "stats")
        kinds = ("auth", "cmd", "key", "channel")
        return [int(stats[f"acl_access_denied_{kind}"]) for kind in kinds]

    for command in ["AUTH eve x", *["SET a 1"] * 2, *["GET b"] * 3, *["PUBLISH b 1"] * 4]:
        bob.execute(command)

    assert [1, 2, 3, 4] == counts()
    admin.execute("CONFIG RESETSTAT")
    assert [0, 0, 0, 0] == counts()


def test_acllog_max_len_limits_the_acl_log(admin, bob):
    assert (b"acllog-max-len", b"128") == admin.execute("CONFIG GET acllog-max-len")
    assert OK == admin.execute("CONFIG SET acllog-max-len 2")

    for key in "bcd":
        bob.execute(f"GET {key}")

    assert [b"d", b"c"] == [entry[7] for entry in admin.execute("ACL LOG")]


def test_info_counts_expired_fields_until_resetstat(world, admin):
    admin.execute("HSET h a 1 b 2 c 3")
    admin.execute("HPEXPIRE h 10 FIELDS 2 a b")
    world.run(200)

    assert 1 == admin.execute("HLEN h")
    assert "2" == fields(admin, "stats")["expired_subkeys"]
    admin.execute("CONFIG RESETSTAT")
    assert "0" == fields(admin, "stats")["expired_subkeys"]


def test_info_counts_blocking_keys_and_kinds_of_clients(world, machine, admin):
    def counts():
        info = fields(admin, "clients")
        names = "total_blocking_keys total_blocking_keys_on_nokey pubsub_clients watching_clients"
        return [int(info[name]) for name in names.split()]

    admin.execute("XGROUP CREATE s g $ MKSTREAM")
    commands = ["BLPOP a b 0", "BLPOP b 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"]
    clients = {command: world.client(machine) for command in [*commands, "SUBSCRIBE c", "WATCH w"]}
    for command, client in clients.items():
        client.send(command)
    world.run(50)

    assert [3, 1, 1, 1] == counts()
    for client in clients.values():
        client.disconnect()
    world.run(50)
    assert [0, 0, 0, 0] == counts()


@pytest.mark.parametrize("is_changed", [False, True])
def test_watch_works_across_select_at_a_forwarding_node(world, is_changed):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    client, other = world.client(follower), world.client(leader)
    other.execute("SET watched 1")
    for command in ["WATCH watched", "SELECT 1", "MULTI"]:
        assert OK == client.execute(command)
    assert Simple("QUEUED") == client.execute("INCR watched")
    if is_changed:
        other.execute("SET watched 2")

    reply = client.execute("EXEC")

    assert is_changed == (reply != (1,))
    assert (None if is_changed else b"1") == client.execute("GET watched")


@pytest.mark.parametrize(
    "command",
    ["AUTH default secret", "HELLO 2 AUTH default secret", "CONFIG SET requirepass secret"],
)
def test_slowlog_hides_the_passwords_in_a_transaction(admin, command):
    admin.execute("CONFIG SET slowlog-log-slower-than 0")
    for request in ["MULTI", "SET a visible", command, "CONFIG SET maxmemory 1gb"]:
        admin.execute(request)
    assert isinstance(admin.execute("EXEC"), tuple)

    slow_log = repr(admin.execute("SLOWLOG GET -1"))

    assert "visible" in slow_log
    assert "(redacted)" in slow_log
    assert "secret" not in slow_log
