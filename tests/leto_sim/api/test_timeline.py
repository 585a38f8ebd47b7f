"""A failure of `ClusterStateMachine` shows its calls, with their answers and times."""

import re

import pytest
from hypothesis import Phase, seed, settings
from hypothesis.stateful import rule, run_state_machine_as_test

from leto.replicated import Machine, command
from leto_sim import ClusterStateMachine

pytestmark = pytest.mark.extended


class Account(Machine):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        if amount < 0:
            raise ValueError("negative")
        self.total += amount
        return self.total


def total(account):
    return account.total


def report_of(steps, **chosen):
    with pytest.raises(AssertionError) as failure:
        run_state_machine_as_test(seed(0)(steps), settings=settings(database=None, **chosen))
    return "\n".join(failure.value.__notes__)


def rows_of(story, **attributes):
    """Return the time and the text of each row, for a story that runs before any drawn fault."""

    class Story(ClusterStateMachine):
        machine, commands = Account, None

        def __init__(self):
            super().__init__()
            self.cluster.wait_for_leader()
            story(self.cluster)

        def teardown(self):
            super().teardown()
            raise AssertionError

    report = report_of(
        type("Story", (Story,), attributes), stateful_step_count=1, phases=[Phase.generate]
    )
    rows = re.findall(r"^# +([\d.]+) s  (?!fault)(.*)", report, re.MULTILINE)
    return [(float(time_s), re.sub(r"id\d", "NODE", text)) for time_s, text in rows]


@pytest.mark.parametrize("level", ["node", "server"])
def test_calls_queries_and_a_late_arrival_are_listed_in_order(level):
    def story(cluster):
        cluster.client().add(1)
        with pytest.raises(ValueError, match="negative"):
            cluster.client().add(-1)
        cluster.delay_calls(by_us=2_000_000)
        cluster.client().add.once("a", 2)
        cluster.query(Account, total)
        cluster.run_for(3_000_000)

    times_s, texts = zip(*rows_of(story, level=level), strict=True)

    assert (
        "add(1)  ->  1",
        'add(-1)  ->  raises ValueError("negative")',
        'add.once("a", 2)  ->  unknown: the connection to NODE broke',
        "query(total)  ->  1",
        'add.once("a", 2) arrives late at NODE',
        'the earlier add.once("a", 2) is applied  ->  3',
    ) == texts
    assert pytest.approx(2, abs=0.002) == times_s[4] - times_s[2]


def test_the_fault_of_a_call_and_a_submitted_call_are_listed():
    def story(cluster):
        cluster.submit(cluster.calls.add(1))
        cluster.run_for(100_000)
        cluster.interrupt_calls()
        cluster.client().add(2)

    texts = [text.partition(":")[0] for _, text in rows_of(story)]

    assert [
        "add(1) is submitted",
        "the earlier add(1) is applied  ->  1",
        "add(2)  ->  unknown",
        "NODE crashes and restarts",
    ] == texts


def test_a_call_that_is_never_sent_is_listed_with_its_duration():
    def story(cluster):
        for node in cluster.nodes:
            cluster.crash(node.name)
        cluster.client().add(1)

    ((_, text),) = rows_of(story)

    assert (
        "add(1)  ->  not done: an election has not happened within 10 s  (after 10.000 s)" == text
    )


def test_the_report_has_the_drawn_faults_and_fails_again_if_it_is_pasted():
    class Pays(ClusterStateMachine):
        machine, commands = Account, None

        @rule()
        def pay(self):
            assert not self.cluster.client().add(1).is_unknown, "no answer"

    report = report_of(Pays, max_examples=100, stateful_step_count=10, print_blob=False)

    assert re.search(r"s  fault: \w+\(.*s  add\(1\)  ->  unknown", report, re.DOTALL)
    with pytest.raises(AssertionError, match="no answer"):
        exec(report.partition("state = Pays()")[2], {"state": Pays()})
