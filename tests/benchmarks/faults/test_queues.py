"""A job queue at two followers works through a change of the leader."""

import pytest

from benchmarks.faults.queues import measure


@pytest.mark.thorough
def test_rq_notices_nothing_of_a_new_leader(tmp_path):
    found = measure(tmp_path, ["rq"], fault="replaced", times=1)

    assert [] == found.violations
    assert found.work["rq"].added > 0
    assert 0 == found.work["rq"].repeated
