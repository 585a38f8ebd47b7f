"""Conversion of trace records to step names, JSON values and lines of text."""

import re
from collections.abc import Callable
from typing import Final, TypeAlias

import attrs

from leto.raft.traces.reasons import Reason
from leto.raft.traces.record import Record
from leto.raft.types import EntryId, NodeId

Value: TypeAlias = int | str | bool | list[int] | None
type NameOf = Callable[[NodeId], str]

_Field: TypeAlias = EntryId | Reason | tuple[NodeId, ...] | int | str | None

_NODE_TYPES: Final = (NodeId, NodeId | None, tuple[NodeId, ...])


def step_of(record: Record) -> str:
    """Return the record's stable name in snake case, such as `vote_refused`."""
    return re.sub(r"(?<!^)(?=[A-Z])", "_", type(record).__name__).lower()


def fields_of(record: Record) -> dict[str, Value]:
    """Return the record's fields as JSON-compatible values.

    An entry id becomes `index@term`, and a reason becomes its name in lower case.
    """
    return {
        field.name: _to_json_value(getattr(record, field.name))
        for field in attrs.fields(type(record))
    }


def describe(record: Record, name_of: NameOf) -> str:
    """Format the record as one human-readable line, using `name_of` to turn node ids into names."""
    fields = [
        _format_field(field, getattr(record, field.name), name_of)
        for field in attrs.fields(type(record))
    ]
    step = step_of(record).replace("_", " ")
    return f"{step}: {' '.join(fields)}" if fields else step


def _format_field(field: attrs.Attribute[_Field], value: _Field, name_of: NameOf) -> str:
    """Format one field as `name=value`, or a reason as its description."""
    if isinstance(value, Reason):
        return value.value
    formatted = _format_node_names(value, name_of) if field.type in _NODE_TYPES else value
    return f"{field.name}={formatted}"


def _format_node_names(value: _Field, name_of: NameOf) -> str:
    """Format a node id or a tuple of ids as names; None and an empty tuple become "nobody"."""
    if isinstance(value, tuple):
        return ",".join(map(name_of, value)) or "nobody"
    return name_of(NodeId(value)) if isinstance(value, int) else "nobody"


def _to_json_value(value: _Field) -> Value:
    match value:
        case EntryId():
            return str(value)
        case Reason():
            return value.name.lower()
        case tuple():
            return [int(node_id) for node_id in value]
        case _:
            return value
