"""With its default settings, `@world.replicas` finds each mistake, and passes each repair."""

from traceback import extract_tb

import pytest

from tests.leto_sim.programs.replicas import callers


@pytest.mark.extended
@pytest.mark.parametrize("name", callers.CALLERS)
def test_a_mistake_is_found(name):
    with pytest.raises(AssertionError) as failure:
        callers.CALLERS[name](is_repaired=False)()

    assert callers.__file__ == extract_tb(failure.tb)[-1].filename
    assert "fails with 1 fault" in failure.value.__notes__[-1]


@pytest.mark.thorough
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", callers.CALLERS)
def test_a_repair_passes(name):
    callers.CALLERS[name](is_repaired=True)()
