"""A server that keeps what it needs no more is noticed, in memory and on its disk."""

import pytest

from leto.kv import KeyValueMachine
from leto.raft import Config
from leto.replicated import BytesAdapter, Machine, command
from leto.server import Limits
from leto.server.log.window import SLOW_KINDS_MAX
from leto.wal import SyncFile, WriteAt, segment_name
from leto_sim.checkers.memory import DEFAULT_SIZE_MAX, find_excess
from leto_sim.systems.servers.checks.bounds import (
    _WALKER,
    check_busy_memory,
    make_idle_check,
    obsolete_files,
)
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND
from tests.support.sims import Servers, pass_time


def leak(machine, count):
    callers = machine.incarnation.server._host.connection_table._dial_callbacks
    callers.update((-number, number) for number in range(count))


def test_a_server_at_work_holds_less_than_anybody_could_ask_for(alone):
    check_busy_memory(alone.machine, Limits())
    leak(alone.machine, 1_001)

    with pytest.raises(
        PropertyViolated, match=r"id1 holds 1001 in server\..*connection_table\._dial_callbacks"
    ):
        check_busy_memory(alone.machine, Limits())


def test_a_server_at_rest_holds_no_dial(alone):
    rest = make_idle_check(alone.cluster)
    leak(alone.machine, 1)
    rest.poll()

    with pytest.raises(PropertyViolated, match=r"_dial_callbacks still has size"):
        rest.raise_violation()


def test_a_server_at_rest_has_forgotten_dumps_and_the_users_of_its_start(alone):
    cluster, machine, source = alone.cluster, alone.machine, KeyValueMachine()
    source.apply((b"SET", b"key", b"value"), 0)
    alone.execute(b"ACL", b"SETUSER", b"ann", b"on")
    cluster.kill(machine)
    cluster.start(machine)
    alone.run_until(lambda: cluster.is_fully_formed)
    alone.execute(b"RESTORE", b"key", b"0", source.read((b"DUMP", b"key"), 0))

    rest = make_idle_check(cluster)
    pass_time(cluster, 5 * SECOND)
    rest.poll()

    rest.raise_violation()


# --- files ---


@pytest.fixture
def tidy():
    """One server that leads, begins a segment with every write, and has taken a snapshot."""
    servers = Servers(limits=Limits(segment_bytes=1), config=Config(trailing_entries=0))
    servers.execute(b"SET", b"a", b"b")
    servers.execute(b"SNAPSHOT")
    pass_time(servers.cluster, 6 * SECOND)  # until the deadlines of both replies have passed
    return servers.cluster


def keep(machine, name):
    machine.directory.perform(WriteAt(name, 0, b"x"))
    machine.directory.perform(SyncFile(name))


def useless(cluster):
    return list(obsolete_files(cluster.machines[0]))


def test_a_server_at_rest_needs_what_it_has(tidy):
    tidiness = make_idle_check(tidy)
    tidiness.poll()

    assert tidy.machines[0].disk.durable_state.snapshot is not None
    assert tidiness.has_passed


@pytest.mark.parametrize(
    "name", ["snapshot-1-1.snapshot", "snapshot-99-9.partial", "snapshot-1-1.received.partial"]
)
def test_a_snapshot_without_a_name_in_the_log_is_noticed(tidy, name):
    keep(tidy.machines[0], name)
    tidiness = make_idle_check(tidy)
    tidiness.poll()

    with pytest.raises(PropertyViolated, match=f"id1 is idle, but {name} still has size 1"):
        tidiness.raise_violation()


def test_a_segment_before_those_that_the_log_needs_is_noticed(tidy):
    keep(tidy.machines[0], segment_name(1))

    assert [segment_name(1)] == useless(tidy)


def test_an_idle_server_may_cache_scripts_and_libraries(alone):
    library = b"#!lua name=a\nredis.register_function('f', function() return 1 end)"
    alone.execute(b"FUNCTION", b"LOAD", library)
    alone.execute(b"FCALL", b"f", b"0")

    check = make_idle_check(alone.cluster)
    pass_time(alone.cluster, 5 * SECOND)
    check.poll()

    check.raise_violation()


def test_an_idle_server_may_remember_a_bounded_number_of_slow_kinds_of_writes(alone):
    window = alone.machine.incarnation.server._log.batches.window
    check = make_idle_check(alone.cluster)
    for number in range(3 * SLOW_KINDS_MAX):
        window.on_partial_batch([(b"EVALSHA", b"%040x" % number, b"0")])

    pass_time(alone.cluster, 5 * SECOND)
    check.poll()

    check.raise_violation()


def test_the_data_in_a_draft_is_no_leak():
    class Shop(Machine, effects=True):
        orders: list[int]
        prices: dict[int, int]

        @command
        def fill(self) -> None:
            self.orders += range(2 * DEFAULT_SIZE_MAX)
            self.prices = dict.fromkeys(self.orders, 1)

    adapter = BytesAdapter(Shop())
    adapter.apply(adapter.commands.build_call("fill", (), {}).body)

    sizes = list(_WALKER.container_sizes(adapter._draft, "draft"))

    assert 2 * DEFAULT_SIZE_MAX == len(adapter.machine.prices)
    assert [] == list(find_excess("leader", sizes, {}, DEFAULT_SIZE_MAX))
