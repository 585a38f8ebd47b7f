"""A test of Hypothesis that simulates gets suitable settings. These tests cover its internals."""

import subprocess
import sys

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from leto_sim import SimulatedCluster, check_class, check_machine, replay_commands, simulate
from tests.support.mistakes import QUEUE_COMMANDS, Queue
from tests.support.sims import QUIET


def new_queue():
    return Queue()


new_queue.__qualname__ = "<unnamed>"  # so that no process starts
SIMULATIONS = {
    "simulate": lambda: simulate(scenario=QUIET),
    "SimulatedCluster": SimulatedCluster,
    "check_machine": lambda: check_machine(new_queue, QUEUE_COMMANDS, seeds=(), examples=3),
    "check_class": lambda: check_class(list, [lambda items: items.append(len(items) * 0)], len),
    "replay_commands": lambda: replay_commands(new_queue, QUEUE_COMMANDS),
}


@pytest.mark.extended
@pytest.mark.parametrize("name", SIMULATIONS)
def test_a_test_that_simulates_has_no_deadline(name):
    numbers = []

    @settings(max_examples=2, deadline=0.001)
    @given(st.integers())
    def test(number):
        SIMULATIONS[name]()
        numbers.append(number)

    test()

    assert 2 == len(numbers)


def is_explained(**options):
    """Return whether Hypothesis explains the failure of a test that simulates."""

    @settings(max_examples=5, **options)
    @given(st.booleans(), st.integers())
    def test(first, second):
        replay_commands(new_queue, [])
        assert not first

    with pytest.raises(AssertionError) as failure:
        test()
    return "any other generated value" in "".join(failure.value.__notes__)


@pytest.mark.extended
def test_a_failure_is_explained_only_if_the_user_has_chosen_that_phase():
    assert not is_explained()
    assert is_explained(phases=list(Phase))
    assert is_explained(phases=[Phase.generate, Phase.shrink, Phase.explain])


STRINGS = """
from hypothesis.internal import charmap
from leto.replicated import Machine, command
from leto_sim import check_machine

charmap.charmap = charmap.intervals_from_codec = None  # these build the tables
seen = {"name": set(), "tags": set()}
remember = lambda kind, texts, seen=seen: seen[kind].update(texts)
remember.__module__ = "elsewhere"  # or the command would be rejected for changing `seen`

class Notes(Machine, effects=True):
    @command
    def add(self, name: str, tags: dict[str, list[str | None]]) -> None:
        remember("name", [name])
        remember("tags", tags)

check_machine(Notes, seeds=(), examples=24)
for texts in seen.values():
    characters = "".join(texts)
    assert "" in texts and max(map(len, texts)) > 5, texts
    assert any("\\x80" <= each <= "\\uffff" for each in characters) and max(characters) > "\\uffff"
"""


@pytest.mark.thorough
def test_generated_strings_are_varied_without_the_tables_of_unicode(tmp_path):
    subprocess.run([sys.executable, "-c", STRINGS], cwd=tmp_path, check=True)
