"""Machines whose snapshots of equal states differ, and that supply a digest instead."""

import sqlite3

import pytest

from leto_sim import (
    CommandWorkload,
    MachineBroken,
    SimulatedCluster,
    SimulationFailed,
    check_machine,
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
