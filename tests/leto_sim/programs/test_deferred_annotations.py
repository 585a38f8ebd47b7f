"""An annotation may have a name that only type checkers import."""

import pytest

TYPED = """
from typing import TYPE_CHECKING
from leto_sim.programs import world
if TYPE_CHECKING:
    from pathlib import Path
    from leto_sim.hosts import HostWorld

@world.test(hosts=1, seeds=1)
def test_typed(w: HostWorld, tmp_path: Path) -> None:
    def program(folder: Path) -> Path:
        return folder.name
    assert tmp_path.name == w.hosts[0].run(program, tmp_path)
"""


@pytest.mark.extended
def test_a_simulated_test_does_not_evaluate_its_annotations(pytester):
    pytester.makepyfile(TYPED)

    pytester.runpytest_subprocess().assert_outcomes(passed=1)
