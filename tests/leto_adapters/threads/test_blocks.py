"""A thread's block and its lease begin and end together, also when the program closes."""

import asyncio
import contextvars
import gc
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, suppress

import pytest

from leto_adapters.leases import LeaseLost
from leto_adapters.threads import BlockingContext, BlockingProxy, LoopThread
from tests.support.leases import FakeStore, in_virtual_time

pytestmark = pytest.mark.extended

NEVER_S = 1_000


@contextmanager
def opened(target=None):
    """Yield a store, its proxy and loop, and a pool of threads."""
    store, loop = target or FakeStore(), LoopThread(ConnectionError("closed"))
    with ThreadPoolExecutor() as threads, closing(loop):
        yield store, BlockingProxy(store, loop), loop, threads


def hold(context, work=lambda: None):
    with context as token:
        work()
        return token


def lose(store, lock):
    store.accepts_renewals = False
    assert lock.wait_until_lost()


@in_virtual_time
def test_a_thread_learns_of_its_loss_and_so_do_its_helpers():
    with opened() as (store, proxy, _, threads), pytest.raises(LeaseLost), (lock := proxy.lock()):  # noqa: PT012
        assert not lock.wait_until_lost(timeout_s=10)
        assert (True, True) == (lock.is_held, threads.submit(lambda: lock.is_held).result())
        helper = threads.submit(lock.wait_until_lost)

        lose(store, lock)

        assert (False, True) == (lock.is_held, helper.result())


@in_virtual_time
def test_a_thread_notices_the_expiry_while_the_event_loop_is_blocked():
    is_blocked = threading.Event()

    async def block_the_loop():
        is_blocked.set()
        time.sleep(20)  # noqa: ASYNC251
        is_blocked.clear()

    with opened() as (_, proxy, loop, threads), pytest.raises(LeaseLost), (lock := proxy.lock()):  # noqa: PT012
        threads.submit(loop.run, block_the_loop())

        assert lock.wait_until_lost()
        assert is_blocked.is_set()


@pytest.mark.parametrize("method", ["lock", "wrapped_lock"])
@in_virtual_time
def test_a_loss_fails_only_the_calls_that_its_thread_then_begins_in_the_block(method):
    with opened() as (store, proxy, _, threads):
        with pytest.raises(LeaseLost), getattr(proxy, method)():  # noqa: PT012
            store.accepts_renewals, store.delays_s = False, [5]
            assert "sent before" == proxy.call("sent before")
            with pytest.raises(LeaseLost):
                proxy.call("rejected")
            with pytest.raises(LeaseLost):
                hold(proxy.job())
            threads.submit(contextvars.copy_context().run, proxy.call, "other thread").result()
        proxy.call("after")

    assert ["acquire", "sent before", "renew", "other thread", "DONE", "after"] == store.requests


@in_virtual_time
def test_a_pooled_thread_may_enter_a_block_for_a_request_and_serve_others():
    with opened() as (store, proxy, _, threads):
        lock = proxy.lock()
        contextvars.copy_context().run(lock.__enter__)  # as for a dependency in FastAPI
        lose(store, lock)

        assert "call" == proxy.call()
        assert isinstance(threads.submit(lock.__exit__, None, None, None).exception(), LeaseLost)


@in_virtual_time
def test_an_inner_job_is_reported_as_done_after_the_outer_lease_is_lost():
    with opened() as (store, proxy, _, _), suppress(LeaseLost), (lock := proxy.lock()):
        with BlockingProxy(queue := FakeStore(), proxy._loop).job():
            lose(store, lock)
        assert "DONE" == queue.requests[-1]


@in_virtual_time
def test_no_other_thread_enters_until_the_former_holder_has_left():
    with opened() as (store, proxy, _, threads):
        with suppress(LeaseLost), (lock := proxy.lock()):
            successor = threads.submit(hold, lock)
            lose(store, lock)
            time.sleep(10)
            assert not successor.done()

        assert 2 == successor.result()


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
@pytest.mark.parametrize("is_lost", [False, True])
@in_virtual_time
def test_an_interrupt_releases_the_lease_and_is_never_replaced(error, is_lost):
    with opened() as (store, proxy, _, _):
        with pytest.raises(error), (lock := proxy.lock()):  # noqa: PT012
            if is_lost:
                lose(store, lock)
            raise error

        assert "FAILED" == store.requests[-1]
        assert "call" == proxy.call()


@in_virtual_time
def test_a_context_of_the_program_sees_the_error_of_the_block():
    @asynccontextmanager
    async def translate():
        try:
            yield
        except KeyError as error:
            raise ValueError("translated") from error

    with opened(translate) as (_, proxy, _, _), pytest.raises(ValueError, match="translated"):
        hold(proxy(), lambda: {}["key"])


@in_virtual_time
def test_closing_releases_the_lease_of_a_thread_that_leaves_in_time():
    with opened() as (store, proxy, loop, threads):
        lock = proxy.lock(ttl_s=60)
        holder = threads.submit(hold, lock, lambda: (lock.wait_until_lost(), time.sleep(1)))
        time.sleep(1)

        loop.close()

        assert 1 == holder.result()
        assert ["acquire", "DONE"] == store.requests


@in_virtual_time
def test_closing_lets_the_lease_of_a_busy_thread_expire():
    with opened() as (store, proxy, loop, threads):
        holder = threads.submit(hold, proxy.lock(ttl_s=60), lambda: time.sleep(100))
        time.sleep(1)

        loop.close()

        assert not holder.done()
        assert isinstance(holder.exception(), LeaseLost)
        assert ["acquire"] == store.requests


@in_virtual_time
def test_a_thread_can_close_within_its_own_block():
    with opened() as (store, proxy, loop, _):
        assert 1 == hold(proxy.lock(), loop.close)
        assert ["acquire"] == store.requests


@in_virtual_time
def test_closing_answers_each_thread_that_waits():
    async def ignore_cancellations():
        while not is_over:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(NEVER_S)

    is_over = False
    with opened() as (store, proxy, loop, threads):
        store.is_free, store.delays_s = False, [NEVER_S]
        waiters = [threads.submit(proxy.call), threads.submit(loop.run, ignore_cancellations())]
        waiters += [threads.submit(hold, context) for context in (proxy.job(), proxy.job())]
        time.sleep(5)

        loop.close()

        assert [ConnectionError] * 4 == [type(waiter.exception()) for waiter in waiters]
        assert "NOT_STARTED" in store.requests


@in_virtual_time
def test_a_thread_does_not_keep_the_blocks_that_it_has_left():
    with opened() as (store, proxy, loop, _):
        context = store.lock()
        hold(BlockingContext(context, loop))
        context = weakref.ref(context)

        for _ in range(3):
            hold(proxy.lock())
        gc.collect()

        assert context() is None


@in_virtual_time
def test_a_proxy_is_as_true_as_its_target():
    with opened() as (_, proxy, loop, _):
        assert [True, False, True] == [
            *map(bool, [proxy, *(BlockingProxy(x, loop) for x in ([], [1]))])
        ]
