"""The users of a node that has restarted and does not know yet what its cluster has committed."""

import attrs

from leto.resp import OK, ErrorReply
from leto.server.log.errors import LOADING_WITHOUT_ROOM
from leto.server.world import DiskRoomMeasured
from leto_adapters.http.document import trouble

LOADING = ErrorReply("LOADING Leto is loading the dataset in memory")
NO_AUTH = ErrorReply("NOAUTH Authentication required.")
WRONG = ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")


def ask(machine, *commands):
    """What a new client of that machine gets for its last command."""
    client = machine.world.client(machine)
    return [client.ask(command) for command in commands][-1]


def kill_all(world):
    for machine in world.machines:
        machine.kill()


def test_without_a_majority_no_deleted_user_and_no_old_password_works(world):
    first, *_ = world.cluster()
    admin = world.client(first)
    assert OK == admin.ask("ACL SETUSER thief on >stolen ~* +@all")
    assert OK == admin.ask("CONFIG SET requirepass old")
    assert OK == admin.ask("SNAPSHOT")
    assert 1 == admin.ask("ACL DELUSER thief")
    assert OK == admin.ask("CONFIG SET requirepass new")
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
    assert OK == admin.ask("SET a secret")
    assert OK == admin.ask("SNAPSHOT")
    assert OK == admin.ask("CONFIG SET requirepass new")
    kill_all(world)

    first.start()
    world.run(100)
    stranger = world.client(first)

    assert NO_AUTH == stranger.ask("READONLY")
    assert OK == stranger.ask("AUTH new")
    assert OK == stranger.ask("READONLY")
    assert b"secret" == stranger.ask("GET a")


def test_a_change_that_the_cluster_never_committed_counts_only_until_a_leader_is_known(world):
    leader, *others = world.cluster()
    assert OK == ask(leader, "CONFIG SET requirepass old")
    world.run(500)
    for machine in others:
        machine.kill()
    client = world.client(leader)
    assert OK == client.ask("AUTH old")
    client.send("CONFIG SET requirepass later")
    world.run(5)
    leader.kill()

    leader.start()
    world.run(100)
    client = world.client(leader)
    assert WRONG == client.ask("AUTH old")
    assert OK == client.ask("AUTH later")
    leader.cut_off()
    for machine in others:
        machine.start()
    assert OK == ask(world.leader(others), "AUTH old", "SET a b")
    leader.unreachable = False
    world.run(5_000)

    assert client.is_closed
    assert WRONG == ask(leader, "AUTH later")
    assert OK == ask(leader, "AUTH old")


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

    assert NO_AUTH == client.ask("GET a")
    assert OK == client.ask("AUTH new")


def test_commands_behind_multi_or_select_keep_their_meaning_when_the_node_has_loaded(world):
    machine = world.founded()
    machine.kill()
    machine.start_with_held_disk()
    transacting, selecting = world.client(machine), world.client(machine)
    transacting.ask("MULTI")
    assert LOADING == transacting.ask("INCR first")
    selecting.ask("SELECT 1")
    machine.release_disk()
    world.run(1_000)

    transacting.ask("INCR second")
    selecting.ask("INCR third")

    assert transacting.ask("EXEC").message.startswith("EXECABORT")
    assert 0 == ask(machine, "DBSIZE")
    assert b"1" == ask(machine, "SELECT 1", "GET third")


def test_a_node_that_cannot_start_for_lack_of_room_says_so(world):
    machine = world.founded(requirepass="old")
    machine.kill()

    machine.start_with_held_disk()
    machine.tell(DiskRoomMeasured(0))
    world.settle()

    assert LOADING_WITHOUT_ROOM == ask(machine, "AUTH old")
    assert "the disk is full" == trouble(machine.server.status)


def test_a_long_log_is_searched_in_steps(world):
    machine = world.founded()
    machine.settings = attrs.evolve(machine.settings, requirepass="first")
    client = world.client(machine)
    assert OK == client.ask("CONFIG SET requirepass new")
    for number in range(6):
        assert OK == client.ask(b"SET key%d " % number + b"x" * (1 << 20))
    machine.kill()

    machine.start()
    world.run(1_000)

    assert OK == ask(machine, "AUTH new")
