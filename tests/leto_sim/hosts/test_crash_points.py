"""Crashes between two system calls: at random in a storm, and at each call in turn."""

import atexit
import os
import selectors
import signal
import socket
import sys
import time
import traceback
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from leto_sim.hosts import HostWorld
from leto_sim.hosts.crash_points import at_random_call
from leto_sim.programs import world


def save_in_place(text):
    Path("state").write_text(text)


def save_atomically(text):
    with Path("new").open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file)
    Path("new").replace("state")
    descriptor = os.open(".", os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def keep_saving(save):
    assert Path("state").read_text(), "the state is empty"
    while True:
        save(str(time.time()))
        time.sleep(0.1)


def in_a_storm(save, faults):
    def test(w):
        (w.hosts[0].directory / "state").write_text("first")
        w.hosts[0].start(keep_saving, save)
        w.storm(3, faults=faults, every_s=0.5)
        time.sleep(3.5)

    return test


@pytest.mark.extended
def test_a_storm_kills_a_program_between_two_calls_and_the_report_names_the_call():
    with pytest.raises(AssertionError, match="the state is empty") as caught:
        world.test(hosts=1)(in_a_storm(save_in_place, ["kill"]))()

    line = save_in_place.__code__.co_firstlineno + 1
    assert f"is about to call write at test_crash_points.py:{line}" in caught.value.__notes__[0]


def test_crash_points_can_be_turned_off():
    world.test(hosts=1, seeds=5, crash_points=False)(in_a_storm(save_in_place, ["kill"]))()


@pytest.mark.extended
def test_an_atomic_replacement_survives_and_its_crash_points_are_counted():
    worlds = [HostWorld(1, seed=seed) for seed in range(4)]

    for w in worlds:
        w.run(in_a_storm(save_atomically, ["kill", "power"]))

    calls = {call.split()[0] for w in worlds for call in w.totals().crash_points}
    assert {"open", "write", "fsync", "rename"} == calls


def test_a_storm_kills_a_program_between_a_send_and_a_write():
    def announce_then_record():
        with Path("log").open("ab", buffering=0) as log:
            while True:
                socket.socket(type=socket.SOCK_DGRAM).sendto(b"%d" % log.tell(), ("test", 1))
                log.write(b".")
                time.sleep(0.1)

    def test(w):
        receiver, numbers = socket.socket(type=socket.SOCK_DGRAM), []
        receiver.bind(("test", 1))
        w.hosts[0].start(announce_then_record)
        w.storm(3, faults=["kill"], every_s=0.5)
        while w.is_stormy:
            numbers.append(receiver.recv(10))
        return len(numbers) - len(set(numbers))

    assert any(HostWorld(1, seed=seed).run(test) for seed in range(10))


def test_a_rare_call_site_is_preferred():
    def count_crashes(rarity):
        return sum(at_random_call(Random(seed))("write", rarity) for seed in range(300))

    assert count_crashes(20) > 2 * count_crashes(1)


def create_data_once():
    if not Path("data").exists():
        Path("data").mkdir()
        Path("data/id").touch()
    assert Path("data/id").exists(), "half done"
    time.sleep(10)


def keep_a_backup_now_and_then():
    assert Path("state").exists() or not Path("backup").exists(), "half done"
    for number in range(1, 100):
        Path("new").write_text(str(number))
        if number % 20 == 0:
            Path("state").replace("backup")
        Path("new").replace("state")
        time.sleep(0.1)


@pytest.mark.extended
@pytest.mark.parametrize("main", [create_data_once, keep_a_backup_now_and_then])
def test_a_storm_kills_a_program_just_after_a_rare_call(main):
    def test(w):
        w.hosts[0].start(main)
        w.storm(5, faults=["kill"], every_s=1)
        time.sleep(6)

    with pytest.raises(AssertionError, match="half done"):
        world.test(hosts=1)(test)()


def states_after_each_crash(save, seed=0, **options):
    def test(w):
        host = w.hosts[0]
        (host.directory / "state").write_text("old")
        return [
            (call and call.split()[0], (host.directory / "state").read_text())
            for call in host.each_crash_point(save, "new", **options)
        ]

    return HostWorld(1, seed=seed).run(test)


def test_each_crash_point_is_tried_once_from_the_same_files():
    expected = [("open", "old"), ("write", ""), (None, "new")]

    assert expected == states_after_each_crash(save_in_place)


@pytest.mark.parametrize("seed", range(3))
def test_an_atomic_replacement_survives_a_power_cut_at_each_crash_point(seed):
    calls, states = zip(
        *states_after_each_crash(save_atomically, seed, cut_power=True), strict=True
    )

    assert ("open", "write", "fsync", "rename", "fsync", None) == calls
    assert ("old", "old", "old", "old", "new") == (*states[:4], states[5])
    assert states[4] in {"old", "new"}


def exit_on_sigterm(save, *arguments):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    save(*arguments)


@pytest.mark.parametrize(
    "save, expected", [(save_in_place, {"", "new"}), (save_atomically, {"old", "new"})]
)
def test_a_handler_runs_at_each_crash_point(save, expected):
    states = states_after_each_crash(
        lambda text: exit_on_sigterm(save, text), signal=signal.SIGTERM
    )

    assert expected == {state for _, state in states}


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # if the signal interrupts `open`
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("is_in_python", [False, True])
def test_a_signal_during_an_exit_handler_lets_the_program_end(number, is_in_python):
    def main():
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        log = Path("log").open("w")  # noqa: SIM115
        atexit.register((lambda: log.close()) if is_in_python else log.close)  # noqa: PLW0108
        log.write("done")

    def test(w):
        host = w.hosts[0]
        points = host.each_crash_point(main, signal=number)
        return [(host.directory / "log").read_text() for _ in points]

    # A program that did not end would be killed, but only after a minute.
    assert ["", "done", "done"] == HostWorld(1, time_limit_s=30).run(test)


def test_no_handler_runs_within_the_code_that_a_named_tuple_generates():
    """The simulator creates such tuples, for example between taking a real lock and noting that."""

    def main():
        callers, file = [], os.open("log", os.O_CREAT | os.O_WRONLY)
        signal.signal(signal.SIGTERM, lambda *_: callers.extend(traceback.extract_stack()))
        os.write(file, b".")
        selectors.SelectorKey(file, file, 0, None)
        return callers

    def test(w):
        w.hosts[0].crash_at_call(lambda call, _: call == "write", w.hosts[0].stop)
        return [caller.filename for caller in w.hosts[0].run(main)]

    files = HostWorld(1).run(test)

    assert __file__ in files
    assert "<string>" not in files


@pytest.mark.extended
def test_with_long_delays_a_stop_can_arrive_during_a_save():
    def test(w):
        (state := w.hosts[0].directory / "state").write_text("first")
        w.hosts[0].start(exit_on_sigterm, keep_saving, save_in_place)
        time.sleep(0.15)
        w.hosts[0].stop()
        time.sleep(2)
        assert state.read_text(), "the state is empty"

    world.test(hosts=1, seeds=10)(test)()
    with pytest.raises(AssertionError, match="the state is empty"):
        world.test(hosts=1, long_delays=True)(test)()


@pytest.mark.parametrize("fault, event", [("pause", "is paused"), ("partition", "cuts the links")])
def test_a_pause_or_a_partition_can_begin_at_a_send(fault, event):
    def keep_sending():
        while socket.socket(type=socket.SOCK_DGRAM).sendto(b".", ("n2", 1)):
            time.sleep(0.1)

    def test(w):
        w.hosts[0].start(keep_sending)
        w.storm(40, faults=[fault], hosts=w.hosts[:1])
        time.sleep(40)
        return [entry.text for entry in w.journal.entries]

    texts = HostWorld(2).run(test)

    assert any("about to call send" in one and event in other for one, other in pairwise(texts))


@pytest.mark.parametrize("is_cancelled", [False, True])
@world.test(hosts=1, seeds=1)
def test_a_requested_crash_is_listed_unless_it_is_cancelled(w, is_cancelled):
    host = w.hosts[0]
    host.crash_at_call(lambda *_: True, host.kill)
    assert host.crash_points.pending is not None

    if is_cancelled:
        host.crash_points.pending = None
    host.start(lambda: Path("new").mkdir())
    time.sleep(1)

    assert host.crash_points.pending is None
    assert is_cancelled == (host.directory / "new").exists()
    assert is_cancelled == (not host.points.crashed_at)
