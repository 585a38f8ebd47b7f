"""Threads, locks, signals and the end of a process on a simulated host."""

import _thread
import atexit
import contextvars
import ctypes
import gc
import os
import queue
import signal
import socket
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import repeat
from pathlib import Path

import pytest

from leto_sim.hosts import HostWorld, OutsideTheWorld, Stuck, TookTooLong, dispatcher


def result_of(main, *arguments, seed=0):
    def test(w):
        w.hosts[0].start(main, *arguments)
        time.sleep(100)
        return w.hosts[0].result

    return HostWorld(1, seed=seed).run(test)


def race():
    order = queue.SimpleQueue[int]()
    with ThreadPoolExecutor(5) as pool:
        for number in range(5):
            pool.submit(lambda number=number: (time.sleep(1), order.put(number)))
    return [order.get() for _ in range(5)]


def test_the_seed_decides_the_order_of_threads():
    orders = [result_of(race, seed=seed) for seed in (1, 1, 2, 3)]

    assert orders[0] == orders[1]
    assert len(set(map(tuple, orders))) > 1


def test_timeouts_of_locks_events_and_joins_take_simulated_time():
    def main():
        began, lock = time.monotonic(), threading.Lock()
        sleeper = threading.Thread(target=time.sleep, args=[50])
        sleeper.start()
        with lock:
            outcomes = [lock.acquire(timeout=10), threading.Event().wait(10), sleeper.join(10)]
        outcomes.append(sleeper.is_alive())
        sleeper.join()
        return outcomes, sleeper.is_alive(), round(time.monotonic() - began)

    assert ([False, False, None, True], False, 50) == result_of(main)


def test_a_queue_from_before_the_run_waits_in_simulated_time():
    items = queue.SimpleQueue()

    def test(_):
        threading.Timer(60, items.put, ["late"]).start()
        with pytest.raises(queue.Empty):
            items.get(timeout=30)
        return items.get()

    assert "late" == HostWorld(1).run(test)


def test_each_process_has_its_own_workers_for_an_executor_from_before_the_run():
    pool = ThreadPoolExecutor(1)

    def main():
        with pool:
            return pool.submit(os.getpid).result() == os.getpid()

    def test(w):
        return [host.run(main) for host in w.hosts]

    assert [[True, True]] * 2 == [HostWorld(2, seed=seed).run(test) for seed in range(2)]


def test_a_process_inherits_no_context_variable_from_the_one_that_starts_it():
    variable = contextvars.ContextVar("variable", default="new")

    def test(w):
        variable.set("inherited")
        return w.hosts[0].run(lambda: variable.get())  # noqa: PLW0108

    assert "new" == HostWorld(1).run(test)


def test_a_program_may_wrap_the_start_of_threads_as_tracing_libraries_do():
    def main():
        start, calls = threading.Thread.start, []

        def traced_start(thread):
            run = thread.run
            thread.run = lambda: (time.sleep(1), calls.append("wrapper"), run())
            start(thread)

        threading.Thread.start = traced_start  # the simulator restores it after the run
        thread = threading.Thread(target=calls.append, args=["target"])
        thread.start()
        thread.join()
        return calls

    assert ["wrapper", "target"] == result_of(main)


def test_the_finalizers_of_a_program_that_crashes_run_on_its_host():
    class Saver:
        def __del__(self):
            os.mkdir(f"saved-by-{os.getpid()}")  # noqa: PTH102

    def main():
        _saver = Saver()
        raise RuntimeError

    def test(w):
        w.hosts[0].start(main, restarts=True)
        time.sleep(0.5)
        return [path.name[:5] for path in w.hosts[0].directory.iterdir()]

    assert ["saved"] == HostWorld(1).run(test)


def test_a_process_lives_until_its_last_thread_that_is_no_daemon_ends():
    def main():
        threading.Thread(target=time.sleep, args=[5]).start()
        threading.Thread(target=time.sleep, args=[50], daemon=True).start()

    def test(w):
        w.hosts[0].start(main)
        return [time.sleep(4) or w.hosts[0].is_running for _ in range(2)]

    assert [True, False] == HostWorld(1).run(test)


def test_a_killed_process_runs_no_finally_block_and_leaves_no_thread():
    steps, threads_before = [], threading.active_count()

    def main():
        try:
            steps.append("started")
            time.sleep(10)
        finally:
            steps.append("finally")

    def test(w):
        w.hosts[0].start(main)
        time.sleep(1)
        w.hosts[0].kill()
        time.sleep(20)

    HostWorld(1).run(test)

    assert (["started"], threads_before) == (steps, threading.active_count())


def test_exit_handlers_run_at_an_exit_but_not_at_a_kill():
    exits = []

    def main(name):
        atexit.register(lambda: exits.append(name))
        time.sleep(2)

    def test(w):
        for host in w.hosts:
            host.start(main, host.name)
        time.sleep(1)
        w.hosts[0].kill()
        time.sleep(2)

    HostWorld(2).run(test)

    assert ["n2"] == exits


def test_a_paused_process_does_nothing_until_it_resumes():
    ticks = []

    def main():
        while True:
            time.sleep(1)
            ticks.append(1)

    def test(w):
        w.hosts[0].start(main)
        counts = []
        for change in (w.hosts[0].resume, w.hosts[0].pause, w.hosts[0].resume):
            change()
            time.sleep(2.5)
            counts.append(len(ticks))
        return counts

    assert [2, 2, 5] == HostWorld(1).run(test)


def test_sigterm_interrupts_a_blocking_call_of_the_main_thread():
    def main():
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        threading.Event().wait()

    def test(w):
        w.hosts[0].start(main)
        time.sleep(1)
        w.hosts[0].stop()
        time.sleep(1)
        return w.journal.entries[-1].text

    assert "exits" == HostWorld(1).run(test)


@pytest.mark.parametrize(
    "main, error",
    [
        (lambda: 1 / 0, ZeroDivisionError),
        (lambda: threading.Thread(target=lambda: 1 / 0).start(), ZeroDivisionError),
        (lambda: sys.exit(2), AssertionError),
        (lambda: os._exit(2), AssertionError),
    ],
)
def test_a_program_that_crashes_fails_the_test(main, error):
    with pytest.raises(error):
        result_of(main)


def test_a_program_that_restarts_may_crash():
    def test(w):
        w.hosts[0].start(lambda: 1 / 0, restarts=True)
        time.sleep(2.5)
        return [entry.text for entry in w.journal.entries].count("starts")

    assert 3 == HostWorld(1).run(test)


def test_a_test_that_never_ends_reaches_the_time_limit():
    with pytest.raises(TookTooLong, match="after 5 s of simulated time"):
        HostWorld(1, time_limit_s=5).run(lambda _: threading.Event().wait())


def test_a_thread_that_blocks_in_c_is_named(monkeypatch):
    monkeypatch.setattr(dispatcher, "BLOCKED_LIMIT_S", 1)
    monkeypatch.setattr(dispatcher, "BUSY_LIMIT_S", 5)  # in case other threads use the processor
    reader, writer = made_before_the_run = socket.socketpair()

    def test(_):
        made_before_the_run[0].recv(1)

    with pytest.raises(Stuck, match=r"made_before_the_run\[0\]\.recv"):
        HostWorld(1).run(test)
    writer.close()
    reader.close()


def test_the_jobs_of_an_executor_finish_before_the_process_exits():
    def main():
        ThreadPoolExecutor().submit(lambda: (time.sleep(1), Path("done").touch()))

    assert HostWorld(1).run(lambda w: w.hosts[0].run(main) or any(w.hosts[0].directory.iterdir()))


def catch_everything(depth):
    while True:
        with suppress(BaseException):
            catch_everything(depth - 1) if depth else time.sleep(1)


@pytest.mark.parametrize("depth", [0, 2])
def test_a_loop_that_catches_everything_leaves_no_thread(depth):
    threads = set(sys._current_frames())

    HostWorld(1).run(lambda w: w.hosts[0].start(catch_everything, depth) or time.sleep(2))

    assert set() == set(sys._current_frames()) - threads


def test_a_thread_that_cannot_be_ended_is_parked_and_reported():
    def main():
        sleep = ctypes.CFUNCTYPE(None, ctypes.c_int)(time.sleep)  # C ignores its exceptions
        any(map(sleep, repeat(1)))

    w = HostWorld(1)
    w.simulate(lambda w: w.hosts[0].start(main) or time.sleep(2))

    assert "leaves it behind" in "".join(w.totals().notices())


@pytest.mark.parametrize("earlier_lock", [None, threading.Lock()])
def test_a_thread_that_spins_on_a_lock_lets_the_holder_run(earlier_lock):
    def test(w):
        lock = earlier_lock or threading.Lock()

        def hold():
            with lock:
                time.sleep(0.02)

        threading.Thread(target=hold).start()
        time.sleep(0.01)
        while not lock.acquire(blocking=False):
            pass
        lock.release()
        return round(w.now_us / 1e6, 2)

    assert 0.02 == HostWorld(1, stalls=False).run(test)


def raise_in_thread(error):
    def fail():
        raise error

    thread = threading.Thread(target=fail)
    thread.start()
    thread.join()


@pytest.mark.parametrize("error", [KeyboardInterrupt, GeneratorExit])
def test_an_exception_of_a_thread_that_would_end_pytest_only_fails_the_test(error):
    with pytest.raises(RuntimeError, match=f"a thread has ended with {error.__name__}"):
        result_of(raise_in_thread, error)


def test_interrupt_main_reaches_only_the_program():
    def main():
        threading.Timer(1, _thread.interrupt_main).start()
        try:
            time.sleep(5)
        except KeyboardInterrupt:
            return "interrupted"

    assert "interrupted" == result_of(main)


def test_the_excepthook_of_a_program_handles_only_the_errors_of_its_own_threads():
    def main():
        seen = []
        threading.excepthook = lambda arguments: seen.append(arguments.exc_type.__name__)
        raise_in_thread(KeyError)
        return seen

    def test(w):
        assert ["KeyError"] == w.hosts[0].run(main)
        w.hosts[1].run(raise_in_thread, IndexError)

    hook = threading.excepthook

    with pytest.raises(IndexError):
        HostWorld(2).run(test)
    assert hook is threading.excepthook


def test_an_excepthook_that_passes_an_error_on_has_not_handled_it():
    def main():
        previous = threading.excepthook
        threading.excepthook = lambda arguments: previous(arguments)  # noqa: PLW0108
        raise_in_thread(KeyError)

    with pytest.raises(KeyError):
        result_of(main)


def test_a_start_method_from_before_the_run_is_named_in_the_error():
    start = threading.Thread(target=int).start

    with pytest.raises(OutsideTheWorld, match="`start` of a thread, which was stored before"):
        HostWorld(1).run(lambda _: start())


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.mark.extended
def test_a_program_can_collect_its_garbage():
    def main():
        cycles = [Cycle(), Cycle()]
        references, live_counts = [*map(weakref.ref, cycles)], []
        while cycles:
            cycles.pop()
            gc.collect()
            live_counts.append(sum(reference() is not None for reference in references))
        return live_counts

    assert [1, 0] == result_of(main)


@pytest.mark.extended
def test_a_program_that_collects_periodically_does_not_search_pytests_heap_each_time():
    def main():
        for _ in range(30):
            time.sleep(1)
            gc.collect()

    world, before = HostWorld(1), gc.get_stats()[2]["collections"]

    world.simulate(lambda w: w.hosts[0].run(main))

    assert gc.get_stats()[2]["collections"] - before < 15  # 10, and perhaps a few around the run
    assert "frees nothing after 10 calls" in world.kernel.notices["collect"]


@pytest.mark.extended
def test_collections_are_limited_in_each_run_and_not_over_all_runs(monkeypatch):
    def main():
        reference = weakref.ref(Cycle())
        gc.collect()
        return reference() is None

    monkeypatch.setattr("leto_sim.hosts.fakes.system._COLLECTIONS_MAX", 1)

    assert all(result_of(main) for _ in range(3))


def test_a_program_does_not_finalize_the_garbage_of_another():
    world = HostWorld(2)

    world.simulate(lambda w: (w.hosts[0].run(int), w.hosts[1].run(lambda: gc.collect())))  # noqa: PLW0108

    assert "frees nothing" in world.kernel.notices["collect"]
