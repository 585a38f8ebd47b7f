"""What nodes answer to the same entry is compared, but for what each counts for itself."""

from types import SimpleNamespace

import pytest

from leto.control_commands import control_command
from leto.kv import TRANSACTION, encode_transaction
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import encode_requests
from leto_sim.checkers.state_machine import DeterminismChecker
from leto_sim.systems.servers.checks.key_comparison import ReplyComparer
from leto_sim.systems.servers.checks.server_log import HEADER_BYTES
from leto_sim.world.result import PropertyViolated

PUBLISH = (b"PUBLISH", b"news", b"hello")
TOGETHER = control_command(TRANSACTION, *encode_transaction({}, [(b"INCR", b"k"), PUBLISH]))


def compare(request, *replies):
    """Has as many nodes apply it, each with its reply."""
    entry = Entry(
        EntryId(term=1, index=1), Command(bytes(HEADER_BYTES) + encode_requests([request]))
    )
    determinism = DeterminismChecker()
    for number, reply in enumerate(replies, start=1):
        answers = ReplyComparer()
        answers.record(request, reply)
        answers.compare(SimpleNamespace(name=f"id{number}"), [entry], determinism)


@pytest.mark.parametrize(
    "request_, replies",
    [(PUBLISH, (0, 2)), (TOGETHER, ((1, 0), (1, 2))), (TOGETHER, (None, None))],
)
def test_each_node_counts_its_own_subscribers(request_, replies):
    compare(request_, *replies)


@pytest.mark.parametrize(
    "request_, replies", [((b"INCR", b"k"), (1, 2)), (TOGETHER, ((1, 0), (2, 0)))]
)
def test_everything_else_is_the_same_on_all(request_, replies):
    with pytest.raises(PropertyViolated, match="the state machine is deterministic"):
        compare(request_, *replies)
