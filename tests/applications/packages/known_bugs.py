"""Tests that fail because of a real bug in a released package. `test_packages.py` runs them.

They show that the default settings keep finding such bugs.
"""

# ruff: noqa: PLC0415

import collections
import collections.abc
import contextlib
import itertools
import random
import socketserver
import time
from concurrent.futures import ThreadPoolExecutor

from leto_sim.programs import world

on_hosts = world.test(hosts=2, seeds=100)


# --- Threads ---


def in_threads(function, arguments):
    with ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(function, arguments))


@on_hosts
def test_cachetools_evicts_a_key_twice(w):
    def main():
        import cachetools

        cached = cachetools.cached(cachetools.LRUCache(2))(abs)
        in_threads(lambda first: [cached(key) for key in range(first, first + 5)], [0, 10])

    w.hosts[0].run(main)


@on_hosts
def test_socketio_loses_the_first_client_of_a_namespace(w):
    def main():
        import socketio

        manager = socketio.Manager()
        socketio.Server(manager, async_mode="threading")
        in_threads(lambda client: manager.connect(client, "/"), ["ann", "bob"])
        return len(dict(manager.get_participants("/", None)))

    assert 2 == w.hosts[0].run(main)


@on_hosts
def test_sqlparse_uses_its_lexer_before_that_is_initialized(w):
    def main():
        import sqlparse

        return in_threads(lambda text: sqlparse.parse(text)[0].get_type(), ["commit"] * 2)

    assert ["COMMIT"] * 2 == w.hosts[0].run(main)


@on_hosts
def test_urllib3_closes_a_pool_that_is_in_use(w):
    class NoContent(socketserver.StreamRequestHandler):
        def handle(self):
            for line in self.rfile:
                if not line.strip():
                    self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    def main():
        import urllib3

        pools = urllib3.PoolManager(num_pools=1)
        in_threads(lambda host: pools.request("GET", f"http://{host}"), ["n2", "10.0.1.2"] * 3)

    w.hosts[1].start(lambda: socketserver.ThreadingTCPServer(("n2", 80), NoContent).serve_forever())
    time.sleep(1)
    w.hosts[0].run(main)


@on_hosts
def test_apscheduler_deadlocks_in_shutdown(w):
    def main():
        for name in ("Iterable", "Mapping", "MutableMapping"):  # removed in Python 3.10
            setattr(collections, name, getattr(collections.abc, name))
        from apscheduler.schedulers.background import BackgroundScheduler
        from apscheduler.triggers.date import DateTrigger

        scheduler = BackgroundScheduler(timezone="UTC")
        scheduler.add_job(
            lambda: time.sleep(1) or scheduler.get_jobs(), DateTrigger(timezone="UTC")
        )
        scheduler.start()
        time.sleep(random.uniform(0, 5))
        scheduler.shutdown()

    w.hosts[0].run(main)


# --- Files ---


def run_in_storm(w, main, fault):
    w.storm(5, faults=[fault], hosts=w.hosts[:1], every_s=1)
    w.hosts[0].start(main)
    time.sleep(7)


@on_hosts
def test_tinydb_cannot_be_read_after_a_kill(w):
    def main():
        import tinydb

        database = tinydb.TinyDB("db")
        while True:
            database.insert({})
            database.truncate()
            time.sleep(0.3)

    run_in_storm(w, main, "kill")


@on_hosts
def test_persistqueue_cannot_be_read_after_a_power_loss(w):
    def main():
        import persistqueue

        queue = persistqueue.Queue("queue")
        for number in itertools.count():
            queue.put(number)
            if number % 2:
                queue.get()
                queue.task_done()
            time.sleep(0.1)

    run_in_storm(w, main, "power")


@on_hosts
def test_queuelib_is_damaged_by_a_full_disk(w):
    def main():
        import queuelib

        stack, count = queuelib.LifoDiskQueue("stack"), 0
        for _ in range(55):
            with contextlib.suppress(OSError):
                stack.push(b"x" * 10_000)
                count += 1
            time.sleep(0.1)
        assert all(b"x" * 10_000 == stack.pop() for _ in range(count))

    run_in_storm(w, main, "full_disk")
