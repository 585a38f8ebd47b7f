"""Tests of a Python process that exits after it has simulated hosts."""

import subprocess
import sys

import pytest

# At its exit, Python clears the globals of the modules that are still in use, the newest first.
LATE_FINALIZER = """
import os, sys
from leto_sim.hosts.fakes import install_fakes

class Report:
    def __del__(self, open=os.open, write=os.write, flags=os.O_CREAT | os.O_WRONLY):
        write(open("report", flags), b"complete")

with install_fakes():
    pass
sys.modules_in_use = list(sys.modules.values())
os.report = Report()
"""


@pytest.mark.extended
def test_a_finalizer_can_open_files_after_the_simulator_is_unloaded(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", LATE_FINALIZER], cwd=tmp_path, capture_output=True, check=True
    )

    assert b"" == done.stderr
    assert "complete" == (tmp_path / "report").read_text()


STUCK_JOB = """
import ctypes, logging
from concurrent.futures import ThreadPoolExecutor
from leto_sim.hosts import HostWorld, Stuck, dispatcher

dispatcher.BLOCKED_LIMIT_S = 0.5
handler, pause = logging.StreamHandler(), ctypes.CDLL(None).pause

def job():
    with handler.lock:  # `logging` takes it when Python exits
        pause()

try:
    HostWorld(1).run(lambda _: ThreadPoolExecutor().submit(job).result())
except Stuck:
    print("stuck")
"""


@pytest.mark.extended
def test_python_exits_although_a_worker_of_an_executor_is_stuck_with_a_lock():
    done = subprocess.run(
        [sys.executable, "-c", STUCK_JOB], capture_output=True, check=True, timeout=120
    )

    assert b"stuck\n" == done.stdout
