"""The fields of a machine as bytes: frozen at once, written and read a piece at a time.

Responsible for what a snapshot of one version of a program is to another one. A field that the snapshot
does not have begins as in a new machine. One that the program does not have must hold what it began as, else
something would be lost.

    a line each: [path, piece] or, if the field holds what it began as, [path, piece, true]; JSON
"""

from collections.abc import Iterator
from typing import Any

from leto.replicated.contents import shallow_copy
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.fields import Field
from leto.replicated.machine import Machine, context_of, restore_field, walk_fields


class UnknownField(ValueError):
    """A snapshot holds something for which the program has no field."""


FrozenFields = list[tuple[str, Field, object]]


def freeze(machine: Machine) -> FrozenFields:
    """Its fields as they are now: some 5 ms for a dict of 500,000 elements."""
    return [
        (path, field, shallow_copy(owner.__dict__[field.name]))
        for path, owner, field in walk_fields(machine)
    ]


def encode_lines(fields: FrozenFields) -> Iterator[bytes]:
    """What was frozen, a few elements at a time."""
    for path, field, content in fields:
        is_first = True
        is_default = type(content) is type(field.default) and content == field.default
        for piece in field.encode_chunks(content):
            yield to_bytes([path, piece, True] if is_default else [path, piece]) + b"\n"
            is_first = False
        if is_first and field.default:  # it is empty, and began with something
            yield to_bytes([path, []]) + b"\n"


class StateReader:
    """Fills a machine from such lines, as they come; it stays as it was until `finish`."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._fields = {path: (owner, field) for path, owner, field in walk_fields(machine)}
        self._contents: dict[str, Any] = {}

    def read(self, line: bytes) -> None:
        """Take in the next line.

        Raises:
            UnknownField: the program has no such field, and something would be lost.
            NotPlain: the field is of another type by now.
        """
        path, piece, *is_default = from_bytes(line)
        if path not in self._fields:
            if is_default:
                return
            kind = type(self._machine).__name__
            raise UnknownField(
                f"{kind} has no field {path!r}, which holds something: run the version of the"
                " program that has it, or let a command empty it first"
            )
        _, field = self._fields[path]
        if path not in self._contents:
            self._contents[path] = field.empty_value(context_of(self._machine).undo_log)
        self._contents[path] = field.add_chunk(self._contents[path], piece)

    def finish(self) -> None:
        """Have the machine hold all that was read, and nothing else."""
        for path, (owner, field) in self._fields.items():
            changes = context_of(owner).undo_log
            content = (
                self._contents.pop(path) if path in self._contents else field.initial_value(changes)
            )
            restore_field(owner, field.name, content)
