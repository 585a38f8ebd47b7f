"""Reports show a property's title, while programs and files keep its released name."""

import pytest

from leto_sim.aliases import property_title
from leto_sim.runs.invariants import Invariant, check_invariant
from leto_sim.world.result import PropertyViolated, Violation


def test_a_violation_has_the_released_name_and_the_current_title():
    fault = PropertyViolated("Election Safety", "id2 leads term 3 after id1")

    violation = Violation.found(fault, event=1, time_us=0)

    assert "a term has at most one leader" == violation.property_name
    assert "Election Safety" == violation.title


@pytest.mark.parametrize("name", ["committed entries are never lost", "Leader Completeness"])
def test_a_file_may_use_either_name(name):
    assert "Leader Completeness" == property_title(name)


def test_an_invariant_keeps_its_name_even_if_a_built_in_property_has_it():
    with pytest.raises(PropertyViolated) as caught:
        check_invariant(Invariant("Log Matching", lambda _: False), None)

    assert "Log Matching" == Violation.found(caught.value, event=1, time_us=0).property_name
