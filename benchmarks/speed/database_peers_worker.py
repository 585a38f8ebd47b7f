"""The processes of `database_peers`. Another release of Leto runs this file too, as a script.

The arguments are the name of a function and its arguments as JSON, and the output is its result.
A *target* is a URL of PostgreSQL, a SQLite file, or the directory of a replicated database.
"""

import json
import multiprocessing
import os
import signal
import sqlite3
import sys
import threading
import time
from contextlib import closing
from importlib import import_module
from pathlib import Path
from statistics import median

from leto_adapters.database import connect, start_node

ROW_COUNT = 200_000
SCAN = "select count(*) from items"
LOOKUPS = f"""
    with recursive n (i) as (select 1 union all select i + 1 from n where i < 200)
    select sum(count) from n cross join items where id = i * 7919 % {ROW_COUNT}"""  # noqa: S608 - a constant
_ROWS_BETWEEN_WRITERS = 300  # more than fit on a page
_TOTAL = "select (select sum(count) from items where id < 10000) + (select count(*) from events)"
_READ_ROUNDS = 11
_START_DELAY_S = 0.05


def host(directory: str, arguments: dict) -> None:
    """Run a host's node until SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    start_node(directory, **arguments)
    threading.Event().wait()


def _is_postgres(target: str) -> bool:
    return target.startswith("postgresql://")


def _open(target: str):
    if _is_postgres(target):
        return import_module("psycopg").connect(target, autocommit=True)
    if Path(target).is_dir():
        return connect(target, isolation_level=None, timeout=60, cluster_timeout=60)
    db = sqlite3.connect(target, isolation_level=None, timeout=60)
    db.execute("pragma synchronous = full")
    return db


def total(target: str) -> int:
    """Return the number of commits whose effects the database has."""
    with closing(_open(target)) as db:
        return db.execute(_TOTAL).fetchall()[0][0]


def _commit(db, row: int | None) -> None:
    """Insert an event with one statement, or read and update a row in a transaction."""
    mark, begin, lock = "?", "begin immediate", ""
    if not isinstance(db, sqlite3.Connection):
        mark, begin, lock = "%s", "begin", "for update"
    if row is None:
        insert = f"insert into events (body) values ({mark}) returning id"  # noqa: S608 - constants
        db.execute(insert, [os.urandom(40).hex()]).fetchall()
        return
    db.execute(begin)
    [(count,)] = db.execute(f"select count from items where id = {mark} {lock}", [row])  # noqa: S608
    db.execute(f"update items set count = {mark} where id = {mark}", [count + 1, row])  # noqa: S608
    db.execute("commit")


def _write(target: str, row: int | None, seconds: float, pipe) -> None:
    with closing(_open(target)) as db:
        _commit(db, row)
        pipe.send("ready")
        start_at, commit_count = pipe.recv(), 0
        time.sleep(max(start_at - time.time(), 0))
        while time.time() < start_at + seconds:
            _commit(db, row)
            commit_count += 1
        pipe.send(commit_count)
        pipe.recv()  # an exit would take processor time from the other writers


def writes(targets: list[str], workload: str, seconds: float) -> tuple[float, int]:
    """Run one writer for each target; return the commits per second, and the number of commits."""
    import_module(
        "psycopg" if _is_postgres(targets[0]) else "leto_adapters.replicated.hosting.lifecycle"
    )
    forks, pipes = multiprocessing.get_context("fork"), []
    for number, target in enumerate(targets):
        rows = {"inserts": None, "one row": 1, "own rows": 1 + number * _ROWS_BETWEEN_WRITERS}
        pipe, far_end = forks.Pipe()
        with far_end:
            arguments = target, rows[workload], seconds, far_end
            forks.Process(target=_write, args=arguments, daemon=True).start()
        pipes.append(pipe)
    for pipe in pipes:
        pipe.recv()
    start_at = time.time() + _START_DELAY_S
    for pipe in pipes:
        pipe.send(start_at)
    commit_count = sum(pipe.recv() for pipe in pipes)
    return commit_count / (time.time() - start_at), commit_count + len(pipes)


def _compute(is_wanted: threading.Event) -> None:
    while is_wanted.wait():
        sum(number * number for number in range(1000))


def reads(target: str, sql: str, has_busy_thread: bool) -> tuple[float, int]:  # noqa: FBT001 - from JSON
    """Return the rate of a query after another connection's write, and the number of commits."""
    is_computing, durations = threading.Event(), []
    threading.Thread(target=_compute, args=[is_computing], daemon=True).start()
    with closing(_open(target)) as db, closing(_open(target)) as writer:
        for _ in range(_READ_ROUNDS):
            _commit(writer, None)  # this empties SQLite's cache
            if has_busy_thread:
                is_computing.set()
                time.sleep(0.001)
            started_at = time.perf_counter()
            db.execute(sql).fetchall()
            durations.append(time.perf_counter() - started_at)
            is_computing.clear()
    return 1 / median(durations), _READ_ROUNDS


def queries(target: str, seconds: float) -> float:
    """Return the rate of a lookup outside of a transaction, by its median duration."""
    durations = []
    with closing(_open(target)) as db:
        end_at = time.perf_counter() + seconds
        while (started_at := time.perf_counter()) < end_at:
            db.execute("select name from items where id = 1").fetchall()
            durations.append(time.perf_counter() - started_at)
    return 1 / median(durations)


if __name__ == "__main__":
    json.dump(globals()[sys.argv[1]](*json.loads(sys.argv[2])), sys.stdout)
