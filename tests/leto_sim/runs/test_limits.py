"""The table of the constants that a run can shrink."""

import inspect
import re
from pkgutil import resolve_name

import pytest

from leto.server.keys import boot_acl
from leto.server.log import applier
from leto.server.sharding import split
from leto_sim.levels import ALL_LEVELS, WALKS
from leto_sim.runs.limit_table import CONSTANTS
from leto_sim.runs.limits import is_compiled, places_of, replaced_constants

pytestmark = pytest.mark.skipif(is_compiled(), reason="compiled constants cannot be replaced")


def test_the_table_has_exactly_the_constants_that_walks_shrink():
    limits = {limit for name in WALKS for limit in resolve_name(ALL_LEVELS[name]).limit_names()}

    assert set(CONSTANTS) == set(filter(str.isupper, limits))


def defines(module, name):
    return re.search(rf"^{name}\b", inspect.getsource(module), re.MULTILINE)


def test_each_limit_names_the_module_that_defines_its_constant():
    for limit in CONSTANTS:
        (home, name), *importers = places_of(limit)

        assert defines(home, name), limit
        assert not any(defines(*place) for place in importers), limit
        assert type(getattr(home, name)) is int, limit


def test_importers_follow_and_constants_of_the_same_name_do_not():
    unrelated = boot_acl._POLL_INTERVAL_US

    with replaced_constants({"SPLIT_POLL_INTERVAL_US": 7, "ELEMENTS_AT_ONCE": 8}):
        assert (7, 8) == (split._POLL_INTERVAL_US, applier.ELEMENTS_AT_ONCE)
        assert unrelated == boot_acl._POLL_INTERVAL_US


@pytest.mark.parametrize(
    "old, new", [("_DRAIN_US", "DRAIN_US"), ("_ELEMENTS_PER_STEP", "FREED_ELEMENTS_PER_STEP")]
)
def test_the_names_in_older_files_still_work(old, new):
    assert places_of(new) == places_of(old)
