"""Each driver counts to twenty though its leader is killed half-way, and serves its timer."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from examples import counter_asyncio, counter_loop, counter_threads, counter_trio
from leto.raft.events import ReadRequested, TimerFired
from leto_adapters.driving.disk import bootstrap

EXAMPLES = Path(__file__).parents[2] / "examples"
DRIVERS = ("asyncio", "loop", "replicated", "threads", "trio")
PATIENCE_S = 90  # it takes five seconds, on a machine that does nothing else


@pytest.mark.parametrize("driver", DRIVERS)
def test_no_increment_is_lost_or_done_twice(driver):
    command = [sys.executable, "-W", "error", "-m", f"examples.counter_{driver}"]

    run = subprocess.run(
        command,
        cwd=EXAMPLES.parent,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )

    assert 0 == run.returncode, run.stderr
    assert "Traceback" not in run.stderr
    assert run.stdout.endswith(" is back from its disk, and counts 20\n")


def test_there_is_no_driver_that_no_test_runs():
    found = sorted(source.stem.removeprefix("counter_") for source in EXAMPLES.glob("counter_*.py"))

    assert list(DRIVERS) == found


@pytest.fixture
def directory(tmp_path):
    """The directory of a new node. Its timer is due, because it has handled no event."""
    bootstrap(tmp_path, {"a": "never-used:1"})
    return tmp_path / "a"


def test_a_due_timer_goes_before_input_on_asyncio(directory):
    async def first_event():
        node = counter_asyncio.CounterNode(directory)
        node.disk.close()
        node.events.put_nowait(ReadRequested(1))
        return await node.next_event()

    assert TimerFired() == asyncio.run(first_event())


def test_a_due_timer_goes_before_input_on_trio(directory):
    node = counter_trio.CounterNode(directory)
    node.disk.close()
    node.event_sender.send_nowait(ReadRequested(1))

    assert TimerFired() == trio.run(node.next_event)


def test_a_due_timer_goes_before_input_on_threads(directory, monkeypatch):
    monkeypatch.setattr(counter_threads.Thread, "start", lambda _: None)
    node = counter_threads.CounterNode(directory)
    node.disk.close()
    node.events.put(ReadRequested(1))

    assert TimerFired() == node.next_event()


def test_a_due_timer_goes_before_input_in_a_loop(directory):
    node, handled = counter_loop.CounterNode(directory, {}), []
    handle = node.handle
    node.handle = lambda event: (handled.append(event), handle(event))
    node.value()

    node.frame()
    node.stop()

    assert TimerFired() == handled[0]
