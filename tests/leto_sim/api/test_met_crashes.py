"""A crash fails a test wherever it occurs: also in an exploration, and if it does not repeat."""

from itertools import count
from textwrap import dedent

import pytest
from hypothesis import HealthCheck, settings, stateful

from leto.replicated import Machine, command
from leto_sim import (
    ClusterStateMachine,
    CommandWorkload,
    MachineBroken,
    SimulationFailed,
    check_machine,
    encoded_calls,
    replay_commands,
    simulate,
    walk_machine,
)
from leto_sim.api.machine_check import reduction
from leto_sim.api.machine_check.python_comparison import compare_with_python
from leto_sim.api.machine_check.scripts import Scripts
from leto_sim.search.shrinking import Budget
from tests.support.programs import load

pytestmark = pytest.mark.extended

NO_CLUSTER = {"seeds": (), "examples": 20}


def run_printed_test(error):
    exec(dedent(str(error).partition("as a test:\n")[2].partition("\n\n")[0]), dict(globals()))


class Leases(Machine):
    """The mistake needs three extensions, and a call in the very millisecond of its deadline."""

    deadlines: dict[int, int]
    extensions: dict[int, int]
    last_id: int = 0

    @command
    def grant(self) -> int:
        self.last_id += 1
        self.deadlines[self.last_id] = self.now_ms + 7_321
        return self.last_id

    @command
    def extend(self, lease: int) -> None:
        if self.deadlines[lease] <= self.now_ms:
            raise ValueError("expired")
        self.deadlines[lease] += 4_567
        self.extensions[lease] = self.extensions.get(lease, 0) + 1

    @command
    def release(self, lease: int) -> int:
        if self.deadlines[lease] < self.now_ms:
            raise ValueError("expired")
        left_ms = self.deadlines.pop(lease) - self.now_ms
        if self.extensions.pop(lease, 0) == 3:
            assert left_ms > 0, "only unused time is refunded"
        return left_ms


@pytest.mark.thorough
def test_a_crash_that_only_one_script_reaches_fails_and_is_shrunk():
    with pytest.raises(MachineBroken, match="only unused time is refunded") as broken:
        check_machine(Leases)

    assert 5 == len(broken.value.finding.commands)
    with pytest.raises(MachineBroken, match="only unused time is refunded"):
        run_printed_test(broken.value)


def crashing_once(at_call):
    """Return a class that crashes in one call of the whole test, as if by a rare random number."""
    is_due = map(at_call.__eq__, count(1)).__next__

    class Once(Machine):
        total: int = 0

        @command
        def add(self, amount: int) -> None:
            assert not is_due(), "bad luck"
            self.total = (self.total + amount) % 7

    return Once


def run_steps(machine):
    chosen = settings(max_examples=2, stateful_step_count=2, suppress_health_check=[*HealthCheck])
    steps = type("Steps", (ClusterStateMachine,), {"machine": machine})
    stateful.run_state_machine_as_test(steps, settings=chosen)


@pytest.mark.parametrize(
    "run",
    [
        lambda machine: check_machine(machine, invariants=[lambda _: True], **NO_CLUSTER),
        lambda machine: simulate(machine, events=100),
        run_steps,
    ],
    ids=["check_machine", "simulate", "stateful"],
)
def test_a_crash_in_an_exploration_fails_although_nothing_repeats_it(run):
    with pytest.raises((MachineBroken, SimulationFailed), match=r"add\(amount=.*bad luck"):
        run(crashing_once(at_call=30))


@pytest.mark.parametrize("run", [simulate, walk_machine])
def test_a_crash_in_a_run_fails_although_its_rerun_passes(run):
    machine = crashing_once(at_call=3)
    workload = CommandWorkload(commands=[encoded_calls(machine).add(1)])

    with pytest.raises(SimulationFailed, match="bad luck"):
        run(machine, workload=workload, **({"events": 500} if run is simulate else {"seeds": [0]}))


def test_an_invariant_that_is_violated_only_once_fails():
    is_due = map((30).__eq__, count()).__next__

    def is_lucky(_machine):
        return not is_due()

    with pytest.raises(MachineBroken, match="violated: is_lucky") as broken:
        check_machine(crashing_once(at_call=0), invariants=[is_lucky], **NO_CLUSTER)

    assert broken.value.result is None  # no cluster has failed


def test_the_report_says_that_a_violated_invariant_has_not_repeated():
    is_due = map((30).__eq__, count()).__next__

    def is_lucky(_machine):
        return not is_due()

    with pytest.raises(MachineBroken, match="violated: is_lucky") as broken:
        check_machine(crashing_once(at_call=0), invariants=[is_lucky], **NO_CLUSTER)

    assert "have passed when they were repeated" in str(broken.value)


def test_a_crash_in_the_comparison_with_python_is_a_finding():
    machine = crashing_once(at_call=2)  # the first call is that of the plain object

    finding = compare_with_python(machine, [[encoded_calls(machine).add(1)]])

    assert "bad luck" in finding.what
    assert "never raises" in finding.rule


class Pages(Machine):
    """Only calls without ids can miss a page, and they run only to measure a large state."""

    pages: dict[int, str]
    misses: int = 0

    @command
    def write(self) -> int:
        self.pages[number := 5_000 + len(self.pages)] = "text" * 400
        return number

    @command
    def touch(self, number: int) -> None:
        self.misses += number not in self.pages
        assert self.misses < 15


def test_the_failure_of_an_exploration_has_the_steps_that_repeat_it():
    scripts = Scripts(Pages, 10, advances_time=True)
    list(scripts)

    with pytest.raises(MachineBroken, match="crashes with AssertionError"):
        replay_commands(Pages, scripts.tally.failure.steps)


class Tickets(Machine):
    issued: int = 0

    @command
    def issue(self, count: int) -> None:
        self.issued += count
        assert self.issued < 1_050


def test_given_commands_get_long_lists_and_keep_their_arguments():
    issue = encoded_calls(Tickets).issue(7)

    with pytest.raises(MachineBroken) as broken:
        check_machine(Tickets, [issue], examples=1)

    assert (issue,) * 150 == broken.value.finding.commands


class Counter(Machine):
    """Ids are compared as strings. That shows only if the queue is drained after "T100"."""

    waiting: list[str]
    last: int = 0
    served: int = 0

    @command
    def draw(self) -> str:
        self.last += 1
        self.waiting.append(f"T{self.last:02}")
        return self.waiting[-1]

    @command
    def serve(self) -> str | None:
        if not self.waiting:
            return None
        self.waiting.remove(ticket := min(self.waiting))
        assert int(ticket[1:]) > self.served, "out of turn"
        self.served = int(ticket[1:])
        return ticket

    @command
    def leave(self, ticket: str) -> None:
        self.waiting.remove(ticket)


@pytest.mark.thorough
def test_a_long_queue_is_drained(monkeypatch):
    monkeypatch.setattr(reduction, "_LONG_LIST_BUDGET", Budget(0))  # shrinking only takes time

    with pytest.raises(MachineBroken, match="out of turn"):
        check_machine(Counter)


class Handles(Machine):
    """The mistake: it stores what only one object understands."""

    handle: int = 0

    @command
    def use(self) -> None:
        self.handle = self.handle or id(self)
        assert self.handle == id(self), "a handle of another leader"


def test_a_crash_that_needs_a_new_leader_is_printed_with_its_restore():
    with pytest.raises(MachineBroken, match="restore_after=1") as broken:
        check_machine(Handles, [encoded_calls(Handles).use()], examples=1)

    with pytest.raises(MachineBroken, match="a handle of another leader"):
        run_printed_test(broken.value)


SHOP = """
class App(Machine):
    sold: int = 0
    #field
    @command
    def sell(self) -> None:
        self.sold += 1
        #last
"""


def test_a_new_version_that_crashes_on_the_earlier_data_fails():
    newer = SHOP.replace("#field", "sales: list[int]").replace(
        "#last", "self.sales.append(1); assert len(self.sales) == self.sold"
    )

    with pytest.raises(MachineBroken, match=r"in the new version, sell\(\) crashes"):
        check_machine(load(newer)["App"], earlier=load(SHOP)["App"], **NO_CLUSTER)


def test_a_new_version_may_repair_a_crash_of_the_earlier_one():
    earlier = load(SHOP.replace("#last", "assert self.sold < 2"))["App"]

    assert check_machine(load(SHOP)["App"], earlier=earlier, **NO_CLUSTER).lists
