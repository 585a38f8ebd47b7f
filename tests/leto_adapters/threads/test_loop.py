"""Each thread's call gets its own answer, although calls share the wake-ups of the event loop."""

import asyncio
import gc
import threading
import time
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import closing
from contextvars import ContextVar

import pytest

from leto_adapters.threads import LoopThread
from tests.support.leases import in_virtual_time

pytestmark = pytest.mark.extended

REQUEST = ContextVar("request")


async def echo(value):
    return value


def open_loop():
    return closing(LoopThread(ConnectionError("closed")))


def before_next_wake_up(loop, action):
    """Call `action` in the next thread that is about to wake the event loop."""

    def wake(*arguments):
        del loop._loop.call_soon_threadsafe
        action()
        return loop._loop.call_soon_threadsafe(*arguments)

    loop._loop.call_soon_threadsafe = wake


def interrupt():
    raise KeyboardInterrupt


@in_virtual_time
def test_calls_that_start_together_see_the_context_variables_of_their_own_threads():
    async def block_the_loop():
        time.sleep(0.1)  # noqa: ASYNC251

    async def get_request():
        return REQUEST.get()

    def serve(number):
        time.sleep(0.05)
        REQUEST.set(number)
        return loop.run(get_request())

    with open_loop() as loop, ThreadPoolExecutor(5) as threads:
        threads.submit(loop.run, block_the_loop())

        assert [0, 1, 2, 3] == list(threads.map(serve, range(4)))


@in_virtual_time
def test_an_interrupt_before_a_wake_up_holds_up_no_later_call(caplog):
    async def fail():
        raise ValueError("nobody waits for this")

    with open_loop() as loop:
        before_next_wake_up(loop, interrupt)
        with pytest.raises(KeyboardInterrupt):
            loop.run(fail())

        assert 2 == loop.run(echo(2))

    gc.collect()
    assert [] == caplog.messages


@in_virtual_time
def test_a_signal_handler_can_call_while_its_thread_is_about_to_wake_the_loop():
    results = []
    with open_loop() as loop:
        before_next_wake_up(loop, lambda: results.append(loop.run(echo("handler"))))

        results.append(loop.run(echo("thread")))

    assert ["handler", "thread"] == results


@in_virtual_time
def test_a_call_that_the_loop_has_not_seen_when_it_closes_is_answered():
    with open_loop() as loop:
        before_next_wake_up(loop, loop.close)

        with pytest.raises(ConnectionError, match="closed"):
            loop.run(echo(1))


@in_virtual_time
def test_a_call_whose_task_is_cancelled_raises_an_ordinary_exception():
    async def cancel_itself():
        asyncio.current_task().cancel()
        await asyncio.sleep(1)

    with open_loop() as loop, pytest.raises(CancelledError):
        loop.run(cancel_itself())


def test_real_threads_all_get_an_answer_when_the_loop_closes_under_them():
    def call_until_closed(number):
        while True:
            assert number == loop.run(echo(number))
            has_answered.set()

    has_answered = threading.Event()
    with ThreadPoolExecutor(10) as threads, open_loop() as loop:
        callers = [threads.submit(call_until_closed, number) for number in range(10)]
        has_answered.wait()

    assert {ConnectionError} == {type(caller.exception()) for caller in callers}
