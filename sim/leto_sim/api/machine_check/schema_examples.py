"""Examples of the calls that a program can make, from its schema alone.

Together they use each member of each enum and union, which is what an edit can make unreadable.
"""

import json
from typing import Final

from leto.replicated.schema.model import (
    ENUMS,
    UNIONS,
    Kind,
    Member,
    Plain,
    Schema,
    Shape,
    command_key,
)
from leto.replicated.schema.unions import wrap_member

_SCALARS: Final[dict[str, list[Plain]]] = {
    "None": [None],
    "bool": [False, True],
    "int": [1, 2],
    "float": [0.5, 1.5],
    "bytes": [b"a", b"b"],
    "Decimal": ["0.5", "1.5"],
    "date": ["2000-01-01"],
    "datetime": ["2000-01-01T12:00:00"],
}
_TEXTS: Final = ["a", "b"]  # two, so that one differs from a default


def example_arguments(schema: Schema, command_name: str) -> list[dict[str, Plain]]:
    """Return the plain arguments, by name, of some calls of a command."""
    return _combine(schema, schema.definitions[command_key(command_name)].members, ())


def _combine(
    schema: Schema, members: tuple[Member, ...], enclosing: tuple[Shape, ...]
) -> list[Plain]:
    names = [member.name for member in members]
    rows = _rows([_examples(schema, member.shape, enclosing) for member in members])
    return [dict(zip(names, row, strict=True)) for row in rows]


def _rows(columns: list[list[Plain]]) -> list[Plain]:
    """Return few lists with one value of each column, in which all values occur."""
    count = max(map(len, columns), default=1) if all(columns) else 0
    return [[column[number % len(column)] for column in columns] for number in range(count)]


def _examples(schema: Schema, shape: Shape, enclosing: tuple[Shape, ...]) -> list[Plain]:
    match shape:
        case ("scalar", name):
            return _SCALARS.get(name, _TEXTS)
        case ("literal", *values):
            return values
        case ("list" | "deque", element, *_):
            return [_examples(schema, element, enclosing)]
        case ("tuple" | "dict" | "object" as kind, *parts):
            rows = _rows([_examples(schema, part, enclosing) for part in parts])
            if kind == "object":
                return [
                    {key if type(key) is str else json.dumps(key): value} for key, value in rows
                ] or [{}]
            return rows if kind == "tuple" else [rows]
        case ("ref", _):
            return [] if shape in enclosing else _members(schema, shape, (*enclosing, shape))
        case _:
            return _TEXTS


def _members(schema: Schema, shape: Shape, enclosing: tuple[Shape, ...]) -> list[Plain]:
    definition = schema.definitions[shape[1]]
    if definition.kind in ENUMS:
        return [value for member in definition.members for value in member.value]
    if definition.kind in UNIONS:
        return [
            wrap_member(plain, schema, definition, member)
            if definition.kind is Kind.UNION
            else plain
            for member in definition.members
            for plain in _examples(schema, member.shape, enclosing[:-1])
        ]
    records = _combine(schema, definition.members, enclosing)
    is_tuple = definition.kind is Kind.NAMED_TUPLE
    return [list(record.values()) for record in records] if is_tuple else records
