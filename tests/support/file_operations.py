"""Each way to use a file, for tests of the points between two uses."""

# ruff: noqa: PTH102, PTH104, PTH115, PTH207, PTH208, PTH211 - these functions are the subject

import fcntl
import glob
import os
import sqlite3
import sys
import tempfile
import threading
from contextlib import ExitStack, closing, nullcontext
from functools import partial


def descriptor():
    return nullcontext(os.open("data", os.O_RDWR))


def locked():
    fcntl.flock(file := os.open("data", os.O_RDWR), fcntl.LOCK_SH)
    return nullcontext(file)


def database():
    return closing(sqlite3.connect("db", isolation_level=None))


def own_name(directory="."):
    return nullcontext(tempfile.mkstemp(dir=directory)[1])


text, binary = partial(open, "data", "r+"), partial(open, "data", "rb")
raw, temporary_name = partial(open, "data", "r+b", 0), partial(own_name, None)

OPERATIONS = {  # the preparation, and the operation on its result
    "read": (text, lambda file: file.read()),
    "readline": (binary, lambda file: file.readline()),
    "readlines": (binary, lambda file: file.readlines()),
    "raw_read": (raw, lambda file: file.read()),
    "os_read": (descriptor, lambda file: os.read(file, 9)),
    "pread": (descriptor, lambda file: os.pread(file, 9, 0)),
    "seek": (text, lambda file: file.seek(0, os.SEEK_END)),
    "lseek": (descriptor, lambda file: os.lseek(file, 0, os.SEEK_END)),
    "stat": (own_name, os.stat),
    "fstat": (descriptor, os.fstat),
    "exists": (own_name, os.path.exists),
    "listdir": (nullcontext, lambda _: os.listdir()),
    "scandir": (nullcontext, lambda _: list(os.scandir())),
    "glob": (nullcontext, lambda _: glob.glob("*")),
    "readlink": (nullcontext, lambda _: os.readlink("link")),
    "select": (database, lambda db: db.execute("SELECT n FROM t").fetchall()),
    "unlock": (locked, lambda file: fcntl.flock(file, fcntl.LOCK_UN)),
    "write": (text, lambda file: print(1, file=file, flush=True)),
    "big_write": (partial(open, "data", "ab", 16), lambda file: file.write(bytes(64))),
    "raw_write": (raw, lambda file: file.write(b"1")),
    "os_write": (descriptor, lambda file: os.write(file, b"1")),
    "pwrite": (descriptor, lambda file: os.pwrite(file, b"1", 0)),
    "truncate": (text, lambda file: file.truncate(2)),
    "os_truncate": (own_name, lambda name: os.truncate(name, 2)),
    "rename": (own_name, lambda name: os.rename(name, "new")),
    "unlink": (own_name, os.unlink),
    "mkdir": (own_name, lambda name: os.mkdir(f"{name}2")),
    "link": (own_name, lambda name: os.link(name, f"{name}2")),
    "symlink": (own_name, lambda name: os.symlink(name, f"{name}2")),
    "update": (database, lambda db: db.execute("UPDATE t SET n = 1")),
    "temp_write": (tempfile.TemporaryFile, lambda file: (file.write(b"1"), file.flush())),
    "temp_mkdir": (temporary_name, lambda name: os.mkdir(f"{name}2")),
    "temp_unlink": (temporary_name, os.unlink),
    "iterate": (text, next),
    "iterate_binary": (binary, next),
}


def plain(first, second):
    """Do two operations. Note the end of each in `sys`, which all simulated processes share."""
    with ExitStack() as stack:
        one, other = (stack.enter_context(OPERATIONS[name][0]()) for name in (first, second))
        OPERATIONS[first][1](one), sys.finished_operations.append("first")
        OPERATIONS[second][1](other), sys.finished_operations.append("second")


def beside_a_thread(first, second):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    plain(first, second)


async def in_a_task(first, second):
    plain(first, second)
