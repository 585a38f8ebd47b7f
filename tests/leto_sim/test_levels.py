"""Levels, by name and by their scenarios."""

import pytest

from leto_sim.levels import UnknownLevel, level_named, level_of


def test_what_is_no_level_or_no_scenario_is_refused():
    with pytest.raises(UnknownLevel, match="unknown level 'moon'; the levels are \"node\", "):
        level_named("moon")
    with pytest.raises(TypeError, match="not a scenario"):
        level_of(7)
