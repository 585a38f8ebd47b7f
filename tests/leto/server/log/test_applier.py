"""From log entries to the state machine."""

import pytest

from leto.kv import KeyValueMachine
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import OK, encode_requests
from leto.server import Limits
from leto.server.host.background import BackgroundJobs
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.log.applier import Applier
from leto.server.log.batches import WriteBatcher
from leto.server.log.entries import HEADER
from leto.server.log.machine import CannotApply
from leto.server.log.overload import OverloadControl
from leto.server.log.slow_reads import SlowReadLimiter


def new_applier(machine, *options):
    turn = Turn()
    timers = Timers(turn)
    overload = OverloadControl(turn, timers, Limits())
    slow_reads = SlowReadLimiter(turn, timers, BackgroundJobs(timers), overload)
    return Applier(turn, machine, WriteBatcher(turn, Limits(), 1), overload, slow_reads, *options)


@pytest.fixture
def machine():
    return KeyValueMachine()


@pytest.fixture
def applier(machine):
    return new_applier(machine)


def batch(stamp_ms, *requests, version=1):
    data = HEADER.pack(version, stamp_ms) + encode_requests(requests)
    return Entry(EntryId(1, 1), Command(data))


def test_a_batch_of_a_newer_format_is_not_guessed_at(applier):
    with pytest.raises(CannotApply, match="newer Leto"):
        applier.apply(batch(5, version=2))


def test_an_entry_that_cannot_be_applied_is_named_and_can_be_passed_over(machine):
    entry = batch(5, (b"SET", b"a", b"1"), version=2)

    with pytest.raises(CannotApply, match=r"entry 1 of the log .* -pass-over 1"):
        new_applier(machine).apply(entry)
    assert new_applier(machine, (1,)).apply(entry)
    assert 0 == machine.key_count


def test_a_read_that_was_answered_meanwhile_is_not_done_again(world):
    machines = world.cluster()
    client = world.client(machines[0])
    machines[0].holds_disk = True

    client.send("GET a", "SET a 1")

    assert [None] == client.received()
    machines[0].release_disk()
    assert [OK] == client.received()


def test_the_applier_shows_which_entry_it_is_executing(machine):
    seen = []
    applier = new_applier(machine, (), lambda *_: seen.append(applier.running_index))

    applier.apply(batch(5, (b"SET", b"a", b"1")))

    assert ([1], None) == (seen, applier.running_index)
