"""A machine that is a class: its fields are what is replicated, and its commands change them.

Reading order:
- `machine`, the base class of a program's own, with its `commands`, `fields` and `contents` (dicts, lists
  and sets that only commands change)
- `values`, the rules for types: `codec`, `converters` and `tagged` turn a value into plain data, `encoding`
  turns plain data into bytes, and `exceptions` does both for exceptions
- `changes` undoes a command that fails, and `side_effects` finds changes that are not replicated
- `state` (the fields as bytes), `calls` (a call and its answer as bytes), `bytes_adapter` (a machine that takes bytes)
"""

from leto.replicated.bytes_adapter import BytesAdapter
from leto.replicated.calls import (
    Call,
    CommandTable,
    UnknownCommand,
    comparable_outcome,
    decode_response,
    encode_call,
)
from leto.replicated.changes import ReadOnly
from leto.replicated.codec import NotPlain
from leto.replicated.commands import Command, command
from leto.replicated.machine import Machine

__all__ = [
    "BytesAdapter",
    "Call",
    "Command",
    "CommandTable",
    "Machine",
    "NotPlain",
    "PlainMachine",
    "ReadOnly",
    "UnknownCommand",
    "answer_of",
    "command",
    "comparable_outcome",
    "decode_response",
    "encode_call",
    "outcome_of",
]


# Names from earlier releases.
PlainMachine = BytesAdapter
answer_of = decode_response
outcome_of = comparable_outcome
