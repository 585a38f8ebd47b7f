"""A search that consists almost only of holds, so that their tests are quick."""

from unittest.mock import patch

from leto_sim.programs import hold_search, runner, world
from leto_sim.reports.notices import collectors

_SHARES = "_WORK_SHARE", "_WORK_SHARE_NEAR_RACES", "_WORK_SHARE_OF_CENSUSES"


def search_holds(test, share=100, **options):
    """Run one seed, and then holds with `share` times its work. Return the notices."""
    with (
        patch.object(runner, "SEEDS_MIN", 1),
        patch.multiple(hold_search, **dict.fromkeys(_SHARES, share)),
    ):
        world.test(hosts=1, seeds=1, **options)(test)()
    return "\n".join(collectors[-1].popitem()[1])
