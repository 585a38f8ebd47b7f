"""Checks that fail because of a real bug in a released package. `test_packages.py` runs them."""

import asyncio
import time

import aiosqlite
import aiosqlitepool
import asyncio_connection_pool
import blinker
import diskcache
import expiringdict
import huey.storage
import limits
import reactivex.subject
import ZODB
from readerwriterlock import rwlock_async

from leto_sim import check_class

# --- Threads ---


def test_blinker_raises_in_disconnect():
    calls = [("connect", repr, "sender", False), ("disconnect", str)]
    check_class(blinker.Signal, calls, lambda s: len(s.receivers), prepare=lambda s: s.connect(str))


def test_reactivex_completes_instead_of_failing():
    got = []

    def subscribe(subject):
        subject.subscribe(None, lambda _: got.append("error"), lambda: got.append("end"))

    calls = [subscribe, ("on_error", ValueError())]
    check_class(lambda: reactivex.subject.BehaviorSubject(0), calls, lambda _: got)


def test_limits_returns_one_number_twice():
    check_class(limits.storage.MemoryStorage, [("incr", "a", 600)], lambda s: s.get("a"))


def test_limits_raises_in_hit():
    def create():
        return limits.strategies.MovingWindowRateLimiter(limits.storage.MemoryStorage())

    rate = limits.parse("2/day")
    calls, accept = [("hit", rate), ("clear", rate)], [("hit", "hit")]
    check_class(create, calls, lambda limiter: limiter.test(rate), accept=accept)


def test_expiringdict_evicts_another_key():
    calls = [("__setitem__", "a", 5), ("__delitem__", "a")]
    check_class(lambda: expiringdict.ExpiringDict(2, 600, {"a": 1, "b": 2}), calls, dict)


# --- Crashes ---


def test_zodb_is_empty_after_a_kill_in_pack():
    def fill(db):
        for number in range(3):
            with db.transaction() as connection:
                connection.root.a = number
        time.sleep(1)

    options = {"prepare": fill, "against": "kill"}
    check_class(lambda: ZODB.DB("data"), ["pack"], lambda db: db.open().root().get("a"), **options)


def test_diskcache_deletes_a_value_before_the_commit():
    def replace(cache):
        with cache.transact():
            cache["a"] = "y" * 40_000

    options = {"prepare": lambda cache: cache.set("a", "x" * 40_000), "against": "kill"}
    check_class(lambda: diskcache.Cache("c"), [replace], lambda c: c.get("a", "")[:1], **options)


def test_huey_leaves_an_empty_task():
    def create():
        return huey.storage.FileStorage("name", "tasks")

    check_class(create, [("enqueue", b"task")], lambda s: s.enqueued_items(), against="kill")


# --- Cancellations ---


def test_readerwriterlock_stays_locked():
    check_class(rwlock_async.RWLockFair, ["gen_wlock", "gen_rlock"], against="cancel")


def test_asyncio_connection_pool_leaves_callers_waiting():
    class Strategy:
        make_connection = close_connection = staticmethod(lambda *_: asyncio.sleep(0.002, "open"))
        connection_is_closed = staticmethod(lambda _: False)

    def create():
        return asyncio_connection_pool.ConnectionPool(strategy=Strategy(), max_size=1)

    check_class(create, ["get_connection"], against="cancel")


def test_aiosqlitepool_loses_a_slot():
    def create():
        return aiosqlitepool.SQLiteConnectionPool(lambda: aiosqlite.connect(":memory:"), 1)

    check_class(create, ["connection"], against="cancel")
