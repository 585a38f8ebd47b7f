"""A user's machine in whole servers, and the programs that call them."""

import pytest

from examples.tickets import COMMANDS, BetterOffice
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import encode_request
from leto_sim import ClientProfile, CommandWorkload, Propose, Query
from leto_sim.checkers.state_machine import DETERMINISM, DeterminismChecker
from leto_sim.reports.trace import Journal
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.systems.servers.clients.program_clients import ProgramClient, ProgramClientPool
from leto_sim.systems.servers.user_machine import UserStateMachine
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND, Scheduler
from tests.support.observed import StandingNode
from tests.support.sims import Servers

PARTS = SystemUnderTest(
    machine=BetterOffice, workload=CommandWorkload(commands=COMMANDS), compares_every_content=True
)
BUY = Propose(b"buy")
NEXT = Query.of(BetterOffice, lambda office: office.next_seat)


def numbered(number, command):
    return number.to_bytes(8, "big") + command


def entry(index, *commands):
    data = b"\x01" + bytes(8) + b"".join(encode_request((command,)) for command in commands)
    return Entry(EntryId(1, index), Command(data))


def test_what_commands_come_to_is_compared_between_nodes():
    determinism, command = DeterminismChecker(), numbered(1, b"buy")
    journal = Journal(Scheduler(), tuple)
    one, other = (UserStateMachine(name, PARTS, journal) for name in ("id1", "id2"))
    other.restore(b"5")
    assert [b"seat 1", b"seat 5"] == [own.apply(command) for own in (one, other)]
    one.compare(StandingNode(), [entry(3, command)], determinism)

    with pytest.raises(PropertyViolated, match=DETERMINISM):
        other.compare(StandingNode(), [entry(3, command)], determinism)


class ServersWithPrograms(Servers):
    """Three servers, and a client that asks when it is told to."""

    def __init__(self):
        super().__init__(PARTS, nodes=3)
        self.all = ProgramClientPool(self.cluster, PARTS, ClientProfile(patience_us=6 * SECOND))
        self.client = ProgramClient("p1", self.all)
        self.client.is_stopped = True

    def call(self, *requests):
        before = len(self.all.history)
        self.client.submit(requests)
        self.run_until(lambda: self.client.is_idle)
        return self.all.history[before:]


def test_programs_are_answered():
    servers = ServersWithPrograms()

    bought = [seen.result for seen in servers.call(BUY, BUY)]

    assert [b"seat 1", b"seat 2"] == bought
    assert [3] == [seen.result for seen in servers.call(NEXT)]
    assert servers.all.is_idle
