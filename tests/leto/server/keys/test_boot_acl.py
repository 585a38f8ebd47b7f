"""The users of a node that has restarted and does not know yet what its cluster has committed."""

import attrs
import pytest

from leto.resp import OK, ErrorReply
from leto.server import WriteMode
from leto.server.keys import boot_acl
from leto.server.log.errors import LOADING_DISK_FULL
from leto.server.world import DiskSpaceMeasured
from tests.support.damage import find_faults

LOADING = ErrorReply("LOADING Leto is loading the dataset in memory")
NO_AUTH = ErrorReply("NOAUTH Authentication required.")
WRONG = ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")


def ask(machine, *commands):
    """What a new client of that machine gets for its last command."""
    client = machine.world.client(machine)
    return [client.execute(command) for command in commands][-1]


def kill_all(world):
    for machine in world.machines:
        machine.kill()


def test_without_a_majority_no_deleted_user_and_no_old_password_works(world):
    first, *_ = world.cluster()
    admin = world.client(first)
    assert OK == admin.execute("ACL SETUSER thief on >stolen ~* +@all")
    assert OK == admin.execute("CONFIG SET requirepass old")
    assert OK == admin.execute("SNAPSHOT")
    assert 1 == admin.execute("ACL DELUSER thief")
    assert OK == admin.execute("CONFIG SET requirepass new")
    world.run(100)
    kill_all(world)

    first.start()
    world.run(5_000)

    assert [WRONG, WRONG] == [ask(first, "AUTH thief stolen"), ask(first, "AUTH old")]
    assert b"new" not in ask(first, "AUTH new", "ACL LIST")[0]
    assert OK == ask(first, "AUTH new", "RAFT RECOVER LOST id2 id3")
    world.run(1_000)
    assert OK == ask(first, "AUTH new", "SET a b")
    assert [WRONG, WRONG] == [ask(first, "AUTH thief stolen"), ask(first, "AUTH old")]


def test_a_password_that_no_snapshot_has_yet_protects_a_restarted_node(world):
    first, *_ = world.cluster()
    admin = world.client(first)
    assert OK == admin.execute("SET a secret")
    assert OK == admin.execute("SNAPSHOT")
    assert OK == admin.execute("CONFIG SET requirepass new")
    kill_all(world)

    first.start()
    world.run(100)
    stranger = world.client(first)

    assert NO_AUTH == stranger.execute("READONLY")
    assert OK == stranger.execute("AUTH new")
    assert OK == stranger.execute("READONLY")
    assert b"secret" == stranger.execute("GET a")


def test_a_change_that_the_cluster_never_committed_counts_only_until_a_leader_is_known(world):
    leader, *others = world.cluster()
    assert OK == ask(leader, "CONFIG SET requirepass old")
    world.run(500)
    for machine in others:
        machine.kill()
    client = world.client(leader)
    assert OK == client.execute("AUTH old")
    client.send("CONFIG SET requirepass later")
    world.run(5)
    leader.kill()

    leader.start()
    world.run(100)
    client = world.client(leader)
    assert WRONG == client.execute("AUTH old")
    assert OK == client.execute("AUTH later")
    leader.cut_off()
    for machine in others:
        machine.start()
    assert OK == ask(world.leader(others), "AUTH old", "SET a b")
    leader.unreachable = False
    world.run(5_000)

    assert client.is_closed
    assert WRONG == ask(leader, "AUTH later")
    assert OK == ask(leader, "AUTH old")


@pytest.mark.parametrize("rules", ["~a +@all", "~* &* +@all"])
@pytest.mark.parametrize("command", ["GET a", "SET a overwritten"])
def test_a_user_whom_the_cluster_never_committed_cannot_use_its_data(
    world, monkeypatch, command, rules
):
    monkeypatch.setattr(boot_acl, "_POLL_INTERVAL_US", 1_000_000)
    restarted, *others = world.cluster(writes=WriteMode.FORWARD)
    assert OK == ask(restarted, "SET a secret")
    for machine in others:
        machine.holds_disk = True
    world.client(restarted).send(f"ACL SETUSER eve on >pw {rules}")
    world.run(5)
    kill_all(world)
    restarted.start()
    restarted.cut_off()
    for machine in others:
        machine.holds_disk = False
        machine.start()
    leader = world.leader(others)
    eve = world.client(restarted)
    assert OK == eve.execute("AUTH eve pw")

    eve.send(command)
    restarted.unreachable = False
    world.run(3_000)

    assert all(isinstance(reply, ErrorReply) for reply in eve.received())
    assert eve.is_closed
    assert b"secret" == ask(leader, "GET a")


def test_until_the_users_are_known_clients_are_told_that_the_node_loads(world):
    machine = world.founded(requirepass="old")
    assert OK == ask(machine, "AUTH old", "CONFIG SET requirepass new")
    machine.kill()

    machine.start_with_held_disk()
    client = world.client(machine)
    client.send("AUTH old", "PING", "GET a", "INFO", "RAFT COMPARE")
    assert [LOADING] * 5 == client.received()
    machine.release_disk()
    world.run(1_000)

    assert NO_AUTH == client.execute("GET a")
    assert OK == client.execute("AUTH new")


def test_commands_behind_multi_or_select_keep_their_meaning_when_the_node_has_loaded(world):
    machine = world.founded()
    machine.kill()
    machine.start_with_held_disk()
    transacting, selecting = world.client(machine), world.client(machine)
    transacting.execute("MULTI")
    assert LOADING == transacting.execute("INCR first")
    selecting.execute("SELECT 1")
    machine.release_disk()
    world.run(1_000)

    transacting.execute("INCR second")
    selecting.execute("INCR third")

    assert transacting.execute("EXEC").message.startswith("EXECABORT")
    assert 0 == ask(machine, "DBSIZE")
    assert b"1" == ask(machine, "SELECT 1", "GET third")


def test_a_node_that_cannot_start_for_lack_of_room_says_so(world):
    machine = world.founded(requirepass="old")
    machine.kill()

    machine.start_with_held_disk()
    machine.tell(DiskSpaceMeasured(0))
    world.settle()

    assert LOADING_DISK_FULL == ask(machine, "AUTH old")
    assert ["disk_full", "loading"] == [c.name for c in find_faults(machine.server.status)]


def test_a_long_log_is_searched_in_steps(world):
    machine = world.founded()
    machine.settings = attrs.evolve(machine.settings, requirepass="first")
    client = world.client(machine)
    assert OK == client.execute("CONFIG SET requirepass new")
    for number in range(6):
        assert OK == client.execute(b"SET key%d " % number + b"x" * (1 << 20))
    machine.kill()

    machine.start()
    world.run(1_000)

    assert OK == ask(machine, "AUTH new")
