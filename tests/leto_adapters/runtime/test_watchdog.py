"""A process whose event loop stands still, met from outside."""

import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.extended

PROGRAM = """
import asyncio, subprocess, time
from contextlib import closing
from leto_adapters.runtime.watchdog import Watchdog

async def main():
    with closing(Watchdog({silence_max_s}, {form!r}, lambda: {entry})):
        await asyncio.sleep(0.3)
        {call}
        print("went on")

asyncio.run(main())
"""


def run(call, form="text", silence_max_s=0.2, entry=None):
    code = PROGRAM.format(call=call, form=form, silence_max_s=silence_max_s, entry=entry)
    return subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.parametrize("form", ["text", "json"])
def test_a_loop_that_stands_still_ends_the_process_and_says_where(form):
    ended = run("time.sleep(50)", form)

    assert 70 == ended.returncode
    assert "the event loop was blocked for 0.2 s" in ended.stderr
    assert "in main" in ended.stderr
    assert "-pass-over" not in ended.stderr


def test_the_message_names_the_entry_that_was_being_applied():
    ended = run("time.sleep(50)", entry=42)

    assert "applying entry 42 of the log" in ended.stderr
    assert "-pass-over 42" in ended.stderr


def test_a_call_that_keeps_the_interpreter_lock_ends_the_process_too():
    ended = run("sum(range(10**15))")

    assert -signal.SIGPROF == ended.returncode
    assert "in main" in ended.stderr


def test_a_loop_that_goes_on_is_left_alone():
    ended = run("await asyncio.sleep(2)", silence_max_s=1.5)

    assert (0, "went on\n", "") == (ended.returncode, ended.stdout, ended.stderr)


def test_a_process_that_was_paused_for_longer_than_the_timeout_continues():
    pause = "kill -STOP $PPID; sleep 3.5; kill -CONT $PPID"
    call = f"pausing = subprocess.Popen({pause!r}, shell=True)\n"
    call += "        while pausing.poll() is None: await asyncio.sleep(0.05)"

    ended = run(call, silence_max_s=1.5)

    assert (0, "went on\n", "") == (ended.returncode, ended.stdout, ended.stderr)
