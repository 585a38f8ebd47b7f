"""A task's block and its lease begin and end together, however late the cluster answers."""

import asyncio
import math
import time

import pytest

from leto_adapters.leases import LeaseLost, LeaseUnavailable
from tests.support.leases import FakeStore

pytestmark = [pytest.mark.extended, pytest.mark.virtual_time]

NEVER_S = 1_000


@pytest.fixture
def store():
    return FakeStore()


async def hold(context, for_s=0):
    async with context as token:
        await asyncio.sleep(for_s)
        return token


async def block_the_loop(context, for_s, error=None):
    async with context:
        time.sleep(for_s)  # noqa: ASYNC251
        assert not context.is_held
        if error is not None:
            raise error


async def test_a_lease_is_held_only_in_its_block_and_renewed_meanwhile(store):
    lock = store.lock(ttl_s=3)

    before = lock.is_held
    async with lock:
        await asyncio.sleep(4.5)
        within = lock.is_held

    assert (False, True, False) == (before, within, lock.is_held)
    assert ["acquire", *["renew"] * 4, "DONE"] == store.requests


@pytest.mark.parametrize(
    "delays_s, renewals, warnings",
    [([1], 0, 0), ([2], 1, 0), ([9], 1, 0), ([2, 2], 1, 1), ([4, 4, 2], 2, 2)],
)
async def test_a_late_grant_is_renewed_before_the_block(
    store, caplog, delays_s, renewals, warnings
):
    store.delays_s = [*delays_s]

    async with (lock := store.lock(ttl_s=3)):
        assert lock.is_held
        assert ["acquire", *["renew"] * renewals] == store.requests

    assert warnings == caplog.text.count("ttl_s=3 may be too short")


async def test_a_late_grant_that_has_passed_to_another_holder_is_claimed_again(store):
    store.delays_s, store.accepts_renewals = [9], False

    assert 2 == await hold(store.job(ttl_s=3))
    assert ["acquire", "renew", "NOT_STARTED", "acquire", "DONE"] == store.requests


@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_loss_cancels_the_task_and_is_logged_once(store, caplog, is_refused):
    store.delays_s, store.accepts_renewals = [0, 0 if is_refused else NEVER_S], not is_refused

    with pytest.raises(LeaseLost, match="refused" if is_refused else "not renewed within 3 s"):
        await hold(store.lock(ttl_s=3), NEVER_S)

    assert 0 == asyncio.current_task().cancelling()
    assert 1 == caplog.text.count("the lease of 'stock' is lost")


async def test_a_job_that_outlives_its_lease_raises_but_is_reported_as_done(store):
    with pytest.raises(LeaseLost):
        await block_the_loop(store.job(ttl_s=3), 12)

    assert ["acquire", "DONE"] == store.requests


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit, asyncio.CancelledError])
async def test_a_loss_replaces_no_interrupt(store, error):
    with pytest.raises(error):
        await block_the_loop(store.lock(ttl_s=3), 12, error)


async def test_a_loss_keeps_the_error_of_the_block_as_its_context(store):
    with pytest.raises(LeaseLost) as lost:
        await block_the_loop(store.lock(ttl_s=3), 12, KeyError)

    assert isinstance(lost.value.__context__, KeyError)


async def test_each_entry_of_a_kept_context_has_its_own_claim(store):
    job = store.job()

    assert [1, 2, 3] == await asyncio.gather(hold(job, 2), hold(job, 0.5), hold(job, 1))
    assert 3 == len(set(store.holder_ids))
    assert 3 == store.requests.count("DONE")


async def test_no_job_is_reported_as_done_on_a_guess(store):
    job = store.job()
    workers = [asyncio.create_task(hold(job, 1)) for _ in range(2)]
    await asyncio.sleep(0.5)

    with pytest.raises(RuntimeError, match="the caller has entered none of them"):
        await job.__aexit__(None, None, None)

    assert "DONE" not in store.requests
    await asyncio.gather(*workers)


@pytest.mark.parametrize("timeout_s, tries", [(0, 1), (2.5, 3)])
async def test_a_wait_ends_at_its_limit_and_is_withdrawn(store, timeout_s, tries):
    store.is_free = False

    with pytest.raises(
        LeaseUnavailable, match=f"'stock' .* {timeout_s} s: the cluster has answered"
    ):
        await hold(store.lock(timeout_s=timeout_s))

    assert [*["acquire"] * tries, "NOT_STARTED"] == store.requests


async def test_one_try_waits_for_its_answer_but_not_for_the_end_of_an_outage(store):
    store.delays_s = [1, 0, NEVER_S, NEVER_S]

    assert 1 == await hold(store.lock(timeout_s=0))
    async with asyncio.timeout(3.1):  # as the reference says
        with pytest.raises(LeaseUnavailable, match="the cluster has not answered"):
            await hold(store.lock(ttl_s=60, timeout_s=0))


async def test_one_try_fails_beside_a_local_holder_but_not_beside_a_local_worker(store):
    async with store.lock():
        with pytest.raises(LeaseUnavailable, match="the cluster was not asked"):
            await hold(store.lock(timeout_s=0))

    assert [2, 3] == sorted(await asyncio.gather(*(hold(store.job(timeout_s=0)) for _ in "ab")))


@pytest.mark.parametrize("timeout_s", [-1, math.nan])
def test_an_invalid_limit_is_rejected(store, timeout_s):
    with pytest.raises(ValueError, match="it must be None, or at least 0"):
        store.lock(timeout_s=timeout_s)
