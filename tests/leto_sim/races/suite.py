"""Ordinary tests for `test_plugin.py`. Each name begins with the result of its search."""

import asyncio
import ctypes
import logging
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
import unittest
from itertools import count
from pathlib import Path  # noqa: F401 - for the tests that are added to this file
from unittest import mock

import pytest

from leto_sim.hosts import HostWorld
from leto_sim.hosts.process import current_process

RUN_NUMBERS = count()
IN_USE = []


class Counter:
    total = 0

    def add(self):
        old = self.total
        self.total = old + 1


def twice(job):
    threads = [threading.Thread(target=job) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def is_simulated():
    return current_process() is not None


@pytest.fixture
def counter():
    return Counter()


@pytest.fixture(scope="module")
def journal(tmp_path_factory):
    path = tmp_path_factory.mktemp("wide") / "journal"
    path.touch()
    return path


@pytest.fixture(scope="module")
def echo_address():
    def serve():
        while (connection := server.accept()[0]) and (data := connection.recv(100)):
            with connection:
                connection.sendall(data)
        connection.close()

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=serve)
        thread.start()
        yield server.getsockname()
        socket.create_connection(server.getsockname()).close()
        thread.join()


def test_race_with_fixtures(counter, tmp_path, caplog, capsys):
    (tmp_path / "new").mkdir()
    logging.getLogger("shop").error("once")
    sys.stdout.write("once")
    twice(counter.add)
    assert (2, 1, "once") == (counter.total, len(caplog.records), capsys.readouterr().out)


class Case(unittest.TestCase):
    def setUp(self):
        self.counter = Counter()

    @mock.patch("os.getlogin")
    def test_race_in_a_case(self, getlogin):
        twice(self.counter.add)
        assert (2, 0) == (self.counter.total, getlogin.call_count)

    def test_race_in_a_subtest(self):
        with self.subTest():
            twice(self.counter.add)
            assert 2 == self.counter.total


def test_race_that_leaves_a_global_behind(counter):
    assert not IN_USE
    IN_USE.append(counter)
    twice(counter.add)
    assert 2 == counter.total
    IN_USE.clear()


def test_race_that_relies_on_the_start_of_a_thread():
    seen = []
    threading.Thread(target=seen.append, args=[1]).start()
    assert seen or not is_simulated()


def test_race_that_deadlocks():
    locks = [threading.Lock(), threading.Lock()]

    def lock_both():
        first, second = locks
        locks.reverse()
        with first, second:
            pass

    twice(lock_both if is_simulated() else int)  # the ordinary run must never hang


@pytest.mark.xfail(raises=AssertionError, strict=False)
def test_xfail_with_a_race(counter):
    twice(counter.add)
    assert 2 == counter.total


class TestInstances:
    @pytest.mark.parametrize("name", ["a b"])
    def test_correct_with_a_new_instance(self, name):
        assert not hasattr(self, name)
        setattr(self, name, 1)
        twice(int)


def test_correct_with_a_wider_fixture(journal):
    twice(int)
    journal.write_text(f"{journal.read_text()}x")


def test_plain_after_it(journal):
    assert journal.read_text() in {"", "x"}


def test_correct_with_a_server(echo_address):
    def ask():
        with socket.create_connection(echo_address) as connection:
            connection.sendall(b"a small message")
            assert b"a small message" == connection.recv(100)

    twice(int)
    ask()


def test_correct_with_a_clock_and_chance():
    began = time.monotonic()
    twice(lambda: time.sleep(0.01))
    assert began + 0.01 < time.monotonic() < time.monotonic() or not is_simulated()
    assert random.random() > 0.5 or not is_simulated()


def test_correct_with_a_spinning_thread():
    state = mock.Mock(is_done=False)
    threading.Timer(0.001, setattr, [state, "is_done", True]).start()
    while not state.is_done:
        pass


def test_correct_with_asyncio():
    assert 0 == asyncio.run(asyncio.to_thread(int))


@pytest.mark.filterwarnings("default")
def test_correct_although_a_thread_can_fail():
    items = [1]

    def take():
        if items:
            items.pop()

    twice(take)


def test_correct_unless_the_machine_is_slow():
    def work():
        for _ in range(3):
            time.sleep(0.001)

    began = time.monotonic()
    twice(work)
    assert time.monotonic() - began < 0.03 or not is_simulated()


def test_correct_unless_a_thread_is_held_past_a_timer():
    counter = Counter()
    threads = [threading.Thread(target=counter.add), threading.Timer(0.05, counter.add)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert 2 == counter.total


def test_ordinary_failure():
    twice(int)
    pytest.fail("as usual")


@pytest.fixture
def _broken_teardown():
    yield
    raise KeyError


@pytest.mark.usefixtures("_broken_teardown")
def test_ordinary_error():
    twice(int)


def test_unsearched_subprocess():
    twice(int)
    subprocess.run([sys.executable, "-S", "-c", ""], check=True)


def test_unsearched_crash():
    twice(int)
    if is_simulated():
        ctypes.CDLL(None).kill(os.getpid(), signal.SIGKILL)


def test_unsearched_endless_loop():
    twice(int)
    if is_simulated():
        ctypes.CDLL(None).alarm(1)  # this brings the limit of the run forward
        sum(count())  # it never releases the GIL


def test_unsearched_hang():
    twice(int)
    if is_simulated():
        time.sleep(1_000)


def test_unsearched_heavy():
    twice(int)
    if is_simulated():
        sys.modules["leto_sim.races.world"].RUN_WORK_MAX = 10_000
        for _ in range(1_000):
            time.sleep(0)


def test_unsearched_simulation():
    HostWorld(1).run(lambda _: None)


def test_unsearched_socket_of_c():
    twice(int)
    if is_simulated():
        ctypes.CDLL(None).socket(socket.AF_UNIX, socket.SOCK_STREAM, 0)


def test_unsearched_third_run():
    twice(int)
    assert not is_simulated() or next(RUN_NUMBERS) < 2


def test_unsearched_second_run(tmp_path_factory):
    twice(int)
    if is_simulated():
        tmp_path_factory.mktemp("only-once", numbered=False)
