"""A threaded program that uses what differs between machines."""

import fcntl
import os
import resource
import shutil
import socket
import struct
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from leto_sim.hosts import HostWorld

# A request for a write lock, and the offset of the process ID in it: on macOS, or else on Linux.
_REQUEST, _PID_OFFSET = (
    (struct.pack("qqihh", 0, 0, 0, fcntl.F_WRLCK, 0), 16)
    if fcntl.F_RDLCK
    else (struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 0, 0), 24)
)


def _job(number):
    time.sleep(0.01)
    return number, time.ctime()


def _work(name):
    with ThreadPoolExecutor() as pool:
        seen = list(pool.map(_job, range(10)))
    with Path("log").open("a") as log:
        seen.append(struct.unpack_from("i", fcntl.fcntl(log, fcntl.F_GETLK, _REQUEST), _PID_OFFSET))
        fcntl.lockf(log, fcntl.LOCK_EX)
        time.sleep(0.1)
        log.write(name)
    Path(name, "build/part").mkdir(parents=True)
    shutil.rmtree(f"{name}/build")
    socket.socket(socket.AF_UNIX).bind(f"{name}/socket")
    descriptor, temporary = tempfile.mkstemp()
    os.write(descriptor, b"saved")
    os.fsync(descriptor)
    Path(temporary).rename(f"{name}/saved")
    Path(name).chmod(0o500)
    try:
        Path(name, "more").touch()
    except PermissionError as error:
        seen.append(str(error))
    return seen, resource.getrlimit(resource.RLIMIT_NOFILE)


def _test(w):
    host = w.hosts[0]
    results = [process.wait() for process in [host.spawn(_work, name) for name in "ab"]]
    host.cut_power()
    return results, host.run(
        lambda: [(str(p), p.is_file() and p.read_text()) for p in Path().rglob("*")]
    )


def describe_runs(seeds):
    for seed in range(seeds):
        world = HostWorld(1, seed=seed)
        yield world.run(_test), world.digest, world.journal.entries
