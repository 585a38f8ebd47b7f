"""The door for a program that has a node in its own process.

Reading order: `failures` (why a request has no result), `program` (the requests of the program), `watchers` (parts of the program
that wait for a change), `consistency_check` (compares the results of commands on all nodes), `base_machine` (the base of both kinds of machines).
A machine that works with bytes: `bytes_machine`, and `rollback` (for commands that raise).
A `leto.replicated.Machine`: `replicated_machine`, and `calls` (each call is done once). A server of keys and values does not
import these two, because they need cattrs, which takes long to import.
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
