"""Snapshots of a machine's fields: copied at once, then serialized and restored in chunks.
Each *line* of a snapshot holds a field's dotted path, one chunk of its value, and an optional flag
that the value is the default.

The format is `[path, chunk]`, or `[path, chunk, true]` if the field has its default value.

A snapshot can be restored by another version of the program. A field that is missing from the
snapshot gets its initial value. A field that is missing from the program must have its default
value in the snapshot, because data would be lost otherwise.
"""

from collections.abc import Iterator
from typing import Any

from leto.replicated.contents import shallow_copy
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.fields import Field
from leto.replicated.machine import Machine, context_of, restore_field, walk_fields


class UnknownField(ValueError):
    """The error for a snapshot with data for a field that the program does not define."""


FrozenFields = list[tuple[str, Field, object]]


def freeze(machine: Machine) -> FrozenFields:
    """Return a point-in-time copy of all fields. A dict of 500,000 entries takes about 5 ms."""
    return [
        (path, field, shallow_copy(owner.__dict__[field.name]))
        for path, owner, field in walk_fields(machine)
    ]


def encode_lines(fields: FrozenFields) -> Iterator[bytes]:
    """Serialize the (path, field, value) copies that `freeze` returns lazily, one chunk per line.

    A line is `[path, chunk]`. A third element, True, marks a field that still has its default
    value, so that a later version of the program may drop that field.
    """
    for path, field, value in fields:
        has_no_chunks = True
        is_default = type(value) is type(field.default) and value == field.default
        for chunk in field.encode_chunks(value):
            yield to_bytes([path, chunk, True] if is_default else [path, chunk]) + b"\n"
            has_no_chunks = False
        if has_no_chunks and field.default:  # record that a non-empty default was emptied
            yield to_bytes([path, []]) + b"\n"


class StateReader:
    """An incremental snapshot loader. The machine does not change until `finish`."""

    def __init__(self, machine: Machine) -> None:
        """Start loading a snapshot into `machine`.

        `_fields` maps each field's dotted path to its owning machine and its definition.
        `_contents` holds the partly restored values by path.
        """
        self._machine = machine
        self._fields = {path: (owner, field) for path, owner, field in walk_fields(machine)}
        self._contents: dict[str, Any] = {}

    def read(self, line: bytes) -> None:
        """Decode the next line of the snapshot, and add its chunk to the field's new value.

        Raises:
            UnknownField: The line has non-default data for a field that the program lacks.
            NotPlain: The data does not fit the field's current type.
        """
        path, chunk, *is_default = from_bytes(line)
        if path not in self._fields:
            if is_default:
                return
            class_name = type(self._machine).__name__
            raise UnknownField(
                f"{class_name} has no field {path!r}, but the stored state has data for that"
                " field. Run a version of the program that has the field. To remove the field,"
                " first empty it with a command"
            )
        _, field = self._fields[path]
        if path not in self._contents:
            self._contents[path] = field.empty_value(context_of(self._machine).undo_log)
        self._contents[path] = field.add_chunk(self._contents[path], chunk)

    def finish(self) -> None:
        """Install the restored values, and reset the fields that the snapshot lacks."""
        for path, (owner, field) in self._fields.items():
            undo_log = context_of(owner).undo_log
            value = (
                self._contents.pop(path)
                if path in self._contents
                else field.initial_value(undo_log)
            )
            restore_field(owner, field.name, value)
