"""A replicated object in one call: `async with replicate(machine, ...) as shared`.

Reading order: `machine` (what a program of yours inherits from), `ready_made` (a dict, a counter, a queue),
`locks` (and leaders), `startup` (`replicate`: a node for as long as a block lasts), `arguments` (what
is wrong with its arguments), `node` (that node, for machines of bytes and for operators), `caller` (calls
on their way), `multiprocess` (one node for several processes), `blocking` (the same for programs without asyncio).
"""

from leto.raft.events import ReadPolicy
from leto.replicated import NotPlain, ReadOnly, command
from leto.server.program import (
    CommandFailed,
    GivenUp,
    NodeStopped,
    NotDone,
    NotLeader,
    Refused,
    Unknown,
)
from leto_adapters.leases import LeaseLost
from leto_adapters.replicated.blocking import Blocking, replicate_blocking
from leto_adapters.replicated.machine import Machine
from leto_adapters.replicated.node import ReplicatedNode
from leto_adapters.replicated.ready_made import Counter, Queue, ReplicatedDict
from leto_adapters.replicated.startup import replicate

__all__ = [
    "Blocking",
    "CommandFailed",
    "Counter",
    "GivenUp",
    "LeaseLost",
    "Machine",
    "NodeStopped",
    "NotDone",
    "NotLeader",
    "NotPlain",
    "Queue",
    "ReadOnly",
    "ReadPolicy",
    "Refused",
    "ReplicatedDict",
    "ReplicatedNode",
    "Unknown",
    "command",
    "replicate",
    "replicate_blocking",
]
