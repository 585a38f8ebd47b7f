"""Nodes report fields that differ from each other's, or from their own past."""

import pytest

from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.world import DiskSpaceMeasured, Port
from tests.support.program_edits import EDITS

from .hosts import cluster, load

RANDOM_IDS = """
class App(Machine):
    count: int
    ids: list[UUID]
    @command
    def order(self) -> None:
        self.ids.append(uuid4())
        self.count += 1
"""


def test_a_difference_is_reported_by_itself_and_stops_no_node(world):
    hosts = cluster(world, RANDOM_IDS)
    world.run(3_000)
    hosts[1].run("m.order()")
    before = [host.view("m.ids") for host in hosts]

    world.run(3_000)

    for host in hosts:
        assert host.difference.startswith("nodes differ: field ids;")
        assert 1 == len(host.computer.messages("nodes have different data"))
    assert before == [host.view("m.ids") for host in hosts]


def test_an_idle_cluster_writes_nothing(world):
    host, *_ = cluster(world, RANDOM_IDS)
    world.run(3_000)
    last_entry = host.computer.raft.last_log

    world.run(6_000)

    assert last_entry == host.computer.raft.last_log


def test_a_rewritten_past_is_reported_until_a_rollback_or_a_snapshot(world):
    old, new = EDITS["command: change the body"]
    [host] = cluster(world, old.source, 1)
    host.run(*old.calls)
    world.run(3_000)
    reports = []

    for version in new, new, old, new:
        host.restart(version.source, crashes=True)
        world.run(3_000)
        reports.append("changed the data of id1: field money" in host.difference)
    host.snapshot()
    world.run(3_000)

    assert ([True, True, False, True], "") == (reports, host.difference)


def test_a_field_whose_type_has_changed_is_compared_again_after_the_deploy(world):
    old, new = EDITS["command: change the body"]
    a, b = cluster(world, old.source, 2)
    source = new.source.replace("str, int]", "str, float]")
    b.restart(source)
    a.run(*old.calls)
    a.snapshot()
    assert "Equal: 2 of 2" in str(a.compare())

    a.restart(source)
    world.run(3_000)

    assert "field money" in b.difference


@pytest.mark.parametrize("count", [1, 3])
def test_results_from_a_rewritten_past_do_not_prevent_the_rollback(world, count):
    getter = "    @command\n    def get(self) -> int: return self.money['ann']"
    old, new = EDITS["command: change the body"]
    hosts = cluster(world, old.source + getter, count)
    hosts[0].run(*old.calls)
    world.run(3_000)
    results = []

    for version in new, old:
        for host in hosts:
            host.restart(version.source + getter)
        world.run(1_000)
        results += hosts[0].run("m.get()")
        world.run(2_000)

    assert ([-8, -7], "") == (results, hosts[0].difference)


def test_a_comparison_that_is_refused_adds_nothing_to_the_log(world):
    computer = world.machine(listen=":1379", peer_bind=":1379")
    computer.content = ReplicatedMachine(load(RANDOM_IDS)["App"]())  # it announces no version
    computer.start()
    world.run(3_000)
    last_entry = computer.raft.last_log

    reply = world.client(computer, Port.PEER).execute("RAFT COMPARE")
    world.run(1_000)

    assert reply.message.startswith("ERR comparing data needs")
    assert last_entry == computer.raft.last_log


@pytest.mark.plain
@pytest.mark.parametrize("is_edited", [False, True])
def test_a_slow_replay_causes_a_snapshot_only_of_unchanged_data(world, monkeypatch, is_edited):
    old, new = EDITS["command: change the body"]
    [host] = cluster(world, old.source, 1)
    host.run(*old.calls)
    world.run(3_000)
    before, snapshot = host.view(old.view), host.computer.raft.snapshot
    monkeypatch.setattr("leto.server.log.overload._SLOW_WORK_MIN_US", 0)  # every log is slow

    host.restart((new if is_edited else old).source)
    for _ in range(30):
        host.computer.tell(DiskSpaceMeasured(1 << 40))
        world.run(100)

    assert is_edited == (snapshot == host.computer.raft.snapshot)
    host.restart(old.source)
    assert before == host.view(old.view)


@pytest.mark.extended
@pytest.mark.parametrize("is_edited", [False, True])
def test_a_full_follower_causes_a_snapshot_only_of_unchanged_data(world, is_edited):
    old, new = EDITS["command: change the body"]
    *others, full = hosts = cluster(world, old.source)
    hosts[0].run(*old.calls)
    world.run(3_000)
    full.computer.tell(DiskSpaceMeasured(0))
    for host in others:
        host.restart((new if is_edited else old).source)
    world.run(3_000)
    hosts[0].run(*old.calls)
    leader = world.leader()
    snapshot = leader.raft.snapshot

    for _ in range(15):
        leader.tell(DiskSpaceMeasured(1 << 40))
        world.run(1_000)

    assert is_edited == (snapshot == leader.raft.snapshot)
