"""Machines whose snapshots of equal states differ, and that supply a digest instead."""

import pickle
import sqlite3

import pytest

from leto_sim import (
    CommandWorkload,
    MachineBroken,
    SimulatedCluster,
    SimulationFailed,
    check_machine,
    render,
    replay_commands,
    simulate,
)
from leto_sim.levels import LEVELS
from tests.support.machines import Adder

COMMANDS = [b"1", b"2"]
both_levels = pytest.mark.parametrize("level", LEVELS)


class Database:
    """A list of numbers in SQLite. As with real files, a restored copy has other bytes."""

    def __init__(self):
        self.db = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self.db.execute("create table t(a)")

    def __del__(self):  # the garbage collector may call this in any thread
        self.db.close()

    def apply(self, command):
        return b"%d" % self.db.execute("insert into t values (?)", (command,)).lastrowid

    def snapshot(self):
        return self.db.serialize()

    def restore(self, content):
        self.db.deserialize(content)
        self.db.execute("vacuum")


class DigestedDatabase(Database):
    def state_digest(self):
        return repr(self.db.execute("select a from t order by rowid").fetchall()).encode()


class LossySnapshots(Adder):
    def snapshot(self):
        return b"0"

    def state_digest(self):
        return b"total %d" % self.total


def restart_from_snapshot(machine, level):
    cluster = SimulatedCluster(machine, level=level)
    cluster.propose(b"1")
    cluster.settle()
    cluster.take_snapshot("id2")
    cluster.run_for(200_000)
    cluster.crash("id2")
    cluster.start("id2")
    cluster.propose(b"2")
    cluster.settle()


@both_levels
def test_digests_are_compared_instead_of_snapshots(level):
    restart_from_snapshot(DigestedDatabase, level)
    with pytest.raises(SimulationFailed, match="restore"):
        restart_from_snapshot(Database, level)


@both_levels
def test_a_snapshot_that_loses_state_is_found_by_its_digest(level):
    with pytest.raises(
        SimulationFailed, match="holds b'total 0', but replaying the log gives b'total 1'"
    ):
        restart_from_snapshot(LossySnapshots, level)


def test_a_run_with_faults_compares_digests():
    workload = CommandWorkload(commands=COMMANDS)

    simulate(DigestedDatabase, seed=2, events=500, workload=workload).raise_if_violated()


@pytest.mark.extended
def test_check_machine_compares_digests():
    def check(cls):  # a factory without a name, so that no subprocesses start
        check_machine(lambda: cls(), COMMANDS, seeds=(), examples=5)  # noqa: PLW0108

    check(DigestedDatabase)
    with pytest.raises(MachineBroken, match="total 0"):
        check(LossySnapshots)


class Journal:
    """A correct machine. After a restore, its pickle no longer shares the string "kind"."""

    def __init__(self):
        self.entries = ["padding" * 40]

    def apply(self, command):
        self.entries.append({"kind": command.decode()})
        return b""

    def snapshot(self):
        return pickle.dumps(self.entries)

    def restore(self, content):
        self.entries = pickle.loads(content)


@pytest.mark.extended
def test_the_report_of_different_pickles_shows_the_difference_and_names_the_remedy():
    with pytest.raises(MachineBroken) as broken:
        replay_commands(Journal, [b"first", b"second"])

    lines = str(broken.value).splitlines()
    assert 4 == sum("second" in line and "machine" in line for line in lines)
    assert "state_digest()" in lines[-1]


@both_levels
def test_the_report_of_a_run_names_the_remedy_too(level):
    cluster = SimulatedCluster(Database, level=level)
    cluster.propose(b"1")
    cluster.settle()
    cluster.take_snapshot("id1")
    cluster.run_for(500_000)
    cluster.crash("id1")

    with pytest.raises(SimulationFailed) as failed:
        cluster.start("id1") or cluster.settle()

    assert "state_digest()" in render(failed.value.result)


def test_different_results_get_no_such_advice():
    class Forgetful(Journal):
        count = 0

        def apply(self, command):
            self.count += 1
            return b"%d" % self.count

    with pytest.raises(MachineBroken, match="different result") as broken:
        replay_commands(Forgetful, [b"a", b"a"])

    assert "state_digest" not in str(broken.value)
