"""Cases, which are tests and seeds, and the forks in which they run."""

import inspect
import math
import os
import pickle
import resource
import signal
import time
import traceback
from contextlib import suppress
from functools import cache
from zlib import crc32

import attrs
import pytest

from leto_sim.search.mutants.seeds import run_level_seed

_MEMORY_BYTES_MAX = 3 << 30  # the collected tests take part of it


@attrs.frozen
class Seed:
    """A seed of a simulation level."""

    level: str
    number: int
    version = 0

    @property
    def name(self):
        return f"{self.level} seed {self.number}"

    def passes(self, _next_case):
        events = 10_000 if self.level.endswith("-walk") else 3_000
        try:
            return run_level_seed(self.level, self.number, 0, events).violation is None
        except Exception:  # noqa: BLE001 - a mutant may break the simulator's own use of Leto
            return False


@attrs.frozen
class CollectedTest:
    """A test that pytest has collected."""

    item: pytest.Item

    @property
    def name(self):
        return self.item.nodeid

    @property
    def version(self):
        """A checksum of the test's source, which tells whether its record is outdated."""
        return _checksum(self.item.function) if isinstance(self.item, pytest.Function) else 0

    def passes(self, next_case):
        """Run the test, and keep the fixtures that `next_case` shares with it."""
        failures = self.item.session.testsfailed
        next_item = next_case.item if isinstance(next_case, CollectedTest) else None
        self.item.ihook.pytest_runtest_protocol(item=self.item, nextitem=next_item)
        return failures == self.item.session.testsfailed


@cache
def _checksum(function):
    return crc32(inspect.getsource(function).encode())


def processor_seconds():
    """Return the processor time of this process, and of its children that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def limit_time(seconds):
    """Have the kernel end this process after so much more processor time."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_CPU)
    resource.setrlimit(resource.RLIMIT_CPU, (math.ceil(time.process_time() + seconds), hard_limit))


def in_fork(generator):
    """Run a generator in a child with limited memory. Yield its values, until it ends or dies."""
    read_end, write_end = os.pipe()
    pid = os.fork()
    if not pid:
        os.close(read_end)
        _be_child(generator, write_end)
    os.close(write_end)
    try:
        with os.fdopen(read_end, "rb") as pipe, suppress(EOFError):
            while True:
                yield pickle.load(pipe)  # noqa: S301 - from our own child
    finally:
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)  # with the servers that its tests have started
        os.waitpid(pid, 0)


def _be_child(generator, write_end):
    try:
        os.setpgid(0, 0)
        resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES_MAX, _MEMORY_BYTES_MAX))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        pipe = os.fdopen(write_end, "wb")
        for value in generator:
            pickle.dump(value, pipe)
            pipe.flush()
    except Exception:  # noqa: BLE001 - `_exit` would hide it
        traceback.print_exc()
    finally:
        os._exit(0)
