"""The frontend for a program that embeds a node in its own process.

Read these first: `failures` (the errors of requests), `program` (the request API), `watchers`
(waiting for a change), `consistency_check` (detects nodes whose results diverge) and `base_machine`
(the base class of both kinds of state machine). `own_role` requests the node's role and priority.

`bytes_machine` adapts a state machine whose commands are bytes, and `rollback` undoes its commands
when they raise.

`replicated_machine` adapts a `leto.replicated.Machine`, and `calls` executes each call exactly
once. A key-value server does not import these two modules, because they need cattrs, which is slow
to import.
"""

from leto.server.program.bytes_machine import ObjectMachine
from leto.server.program.failures import (
    CommandFailed,
    GivenUp,
    NodeStopped,
    NotDone,
    NotLeader,
    Refused,
    Unknown,
)
from leto.server.program.program import Program, ResultCallback

__all__ = [
    "Answered",
    "CommandFailed",
    "GivenUp",
    "NodeStopped",
    "NotDone",
    "NotLeader",
    "ObjectMachine",
    "Program",
    "Refused",
    "ResultCallback",
    "Unknown",
]


# Names from earlier releases.
Answered = ResultCallback
