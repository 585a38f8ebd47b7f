"""A job queue at two followers works through failovers, restarts and slow transactions."""

import pytest

from benchmarks.faults.queues import NODE_MODULES, measure


@pytest.mark.thorough
def test_rq_notices_nothing_of_a_new_leader(tmp_path):
    found = measure(tmp_path, ["rq"], fault="replaced", times=1)

    assert [] == found.violations
    assert found.work["rq"].added > 0
    assert 0 == found.work["rq"].repeated


@pytest.mark.thorough
@pytest.mark.timeout(600)
@pytest.mark.parametrize("fault", ["restarted", "slow"])
@pytest.mark.parametrize("applications", [["celery", "rq"], ["bullmq"]], ids="-".join)
def test_no_worker_exits_and_no_job_is_lost(tmp_path, applications, fault):
    if "bullmq" in applications and not (NODE_MODULES / "bullmq").is_dir():
        pytest.skip("`npm ci` was not run in tests/applications")

    found = measure(tmp_path, applications, fault=fault, times=1)

    assert [] == found.violations
    assert all(work.added > 0 for work in found.work.values())
