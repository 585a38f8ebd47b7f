"""A thread that spins on a variable lets the others run, as Python's switches of threads do."""

import threading
import time

import pytest

from leto_sim.hosts import HostWorld, dispatcher
from leto_sim.hosts.selection import Selection
from leto_sim.hosts.stalls import Hold, StallPlan

pytestmark = pytest.mark.extended


class Worker(threading.Thread):
    is_done = False

    def run(self):
        time.sleep(0.002)
        self.is_done = True


def on_one_line(worker):
    while not worker.is_done: pass  # fmt: skip  # noqa: E701


def with_a_call(worker):
    while worker.is_alive():
        continue


def with_work(worker):
    count = 0
    while True:
        count += 1
        if worker.is_done:
            break


def wait_for_worker(spin):
    began, worker = time.monotonic(), Worker()
    worker.start()
    spin(worker)
    return time.monotonic() - began


@pytest.fixture(autouse=True)
def _fail_soon(monkeypatch):
    monkeypatch.setattr(dispatcher, "BUSY_LIMIT_S", 10)


@pytest.mark.parametrize("spin", [on_one_line, with_a_call, with_work])
@pytest.mark.parametrize("plan", [StallPlan(), StallPlan(frozenset()), StallPlan(hold=Hold())])
def test_a_spinning_program_ends_at_the_same_time_in_each_run(spin, plan):
    def run():
        world = HostWorld(1, seed=1, selection=Selection(stalls=plan))
        return world.run(lambda w: w.hosts[0].run(wait_for_worker, spin))

    assert run() == run() < 0.1


@pytest.mark.parametrize("stalls", [None, False, True])
def test_a_test_may_spin_too(stalls):
    assert HostWorld(1, stalls=stalls).run(lambda _: wait_for_worker(on_one_line)) < 1


def count_to(limit):
    began, count = time.monotonic(), 0
    while count < limit:
        count += 1
    return time.monotonic() - began


def test_a_short_computation_beside_a_timer_takes_no_time():
    def main():
        Worker().start()
        return count_to(40_000)

    assert 0 == HostWorld(1, stalls=False).run(lambda w: w.hosts[0].run(main))


def test_a_long_computation_takes_no_time_if_the_others_only_wait_for_it():
    def main():
        durations = []
        thread = threading.Thread(target=lambda: durations.append(count_to(60_000)))
        thread.start()
        thread.join()
        return durations

    assert [0] == HostWorld(1, stalls=False).run(lambda w: w.hosts[0].run(main))
