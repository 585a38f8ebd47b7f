"""Typical uses of the core's public classes. `make compiled` runs this on that build too."""

import random

import cattrs
import pytest

from leto.raft import Config, Node, Restored
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, Entry, HardState, SnapshotMark
from leto.raft.events import CommandsProposed, Proposal, TimerFired
from leto.raft.types import EntryId

MARK = SnapshotMark(configuration=Configuration([Member(node_id=1, name="a", address="a")]))


def test_a_list_a_memoryview_and_a_float_are_accepted():
    entries = [Entry(EntryId(1, 1), Command(memoryview(b"x")))]
    restored = Restored(
        node_id=1, incarnation=1, hard_state=HardState(1), snapshot=MARK, entries=entries
    )
    node = Node(Config(), restored, random.Random(1))

    node.handle(TimerFired(), 1.5e6)
    node.handle(CommandsProposed([Proposal(1, bytearray(b"y"))]), 1.6e6)

    assert b"x" == restored.entries[0].payload.data


@pytest.mark.parametrize("value", [MARK, HardState(3, 1), EntryId(1, 2), Command(b"x")])
def test_cattrs_reads_back_what_it_has_written(value):
    assert value == cattrs.structure(cattrs.unstructure(value), type(value))
