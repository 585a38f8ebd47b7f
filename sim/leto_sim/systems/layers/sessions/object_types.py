"""Random types for the fields of a replicated object, and random values of those types.

The types cover what the manual allows, except pydantic models, which the simulator does not depend
on. A value is built from Python's own classes, so it also serves as the model of a field.

Some records behave differently on each host, as during a deploy: a constructor signs a text with
the host's name, or a validator rejects what another host has signed.
"""

import enum
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from random import Random
from types import NoneType
from typing import Any, Final, NamedTuple, TypeAlias, get_args
from uuid import UUID

import attrs
from sortedcontainers import SortedDict, SortedList, SortedSet

from leto.replicated.codec import Type, origin_of
from leto.replicated.tagged import is_union

HOST_SIGNATURE: Final = ContextVar("host_signature", default="")
"""`@` and the name of the host whose code is running. It is empty in a log without effects."""


def _sign_again(record: object, name: str) -> None:
    if signature := HOST_SIGNATURE.get():
        object.__setattr__(record, name, getattr(record, name).partition("@")[0] + signature)


def _sign_if_new(text: str) -> str:
    return text if "@" in text else text + HOST_SIGNATURE.get()


def _require_own_signature(_record: object, _field: object, text: str) -> None:
    if not text.endswith(HOST_SIGNATURE.get()):
        raise ValueError("another host has signed this")


class Colour(enum.StrEnum):
    RED = "red"
    BLUE = "blue"


class Point(NamedTuple):
    x: int
    label: str


@dataclass(frozen=True, order=True)
class Ticket:
    """A record of which different values sort equally."""

    priority: int
    note: str = field(compare=False)

    def __post_init__(self) -> None:
        _sign_again(self, "note")


class Record:
    """The base class of the generated records, which have a `label` and some `content`."""


@cache
def _record_class(style: str, content: Type) -> type[Record]:
    """Create a class for a type of content. A `Note` is mutable, so only a record can hold one."""
    fields = {"label": str, "content": content}
    # The others keep the shortcuts for simple records tested.
    is_signed = not {int, float, bool} & {content, *get_args(content)}
    if style == "Crate":
        declared = {name: attrs.field() for name in fields}
        if is_signed:
            declared["label"] = attrs.field(
                converter=_sign_if_new, validator=_require_own_signature
            )
        return attrs.frozen(type(style, (Record,), {"__annotations__": fields, **declared}))
    hooks = {"__post_init__": lambda record: _sign_again(record, "label")} if is_signed else {}
    return make_dataclass(
        style, list(fields.items()), bases=(Record,), namespace=hooks, frozen=style != "Note"
    )


def is_record(annotation: Type) -> bool:
    """Return whether a type is one of the generated records."""
    return isinstance(annotation, type) and issubclass(annotation, Record)


def content_type(record_class: Type) -> Type:
    """Return the type of a generated record's `content`."""
    return record_class.__annotations__["content"]


Mixed: TypeAlias = int | float | str | bytes | tuple[int, str] | None

_SORTABLE: Final[Mapping[Type, Sequence[object]]] = {
    int: (0, 1, 2, 3, -1, 1 << 70),
    float: (0.1, 2.0, -3.5, 1e300, float("inf")),
    str: ("", "a", "b", "ab", "\0é\U0001f600", "x" * 50),
    bytes: (b"", b"a", b"\xff\0"),
    bool: (False, True),
    Decimal: (Decimal("0.10"), Decimal(7), Decimal("-1E+3")),
    UUID: (UUID(int=1), UUID(int=1 << 100)),
    Colour: tuple(Colour),
    date: (date(2000, 2, 29), date.max),
    datetime: (datetime(2024, 1, 2, 3, tzinfo=UTC), datetime(1969, 7, 20, tzinfo=UTC)),
    time: (time(0), time(23, 59, 59, 999)),
    timedelta: (timedelta(0), timedelta(-1, 2, 3)),
    Point: (Point(1, "a"), Point(1, "b"), Point(-2, "")),
    tuple[int, str]: ((0, "a"), (0, "b"), (5, "")),
    Ticket: (Ticket(1, "a"), Ticket(1, "b"), Ticket(1, "c"), Ticket(0, "d"), Ticket(2, "e")),
}
_SIMPLE: Final[Mapping[Type, Sequence[object]]] = {
    **_SORTABLE,
    Mixed: (0, 1 << 70, -0.0, 0.1, None, "", "a", b"\xff\0", (1, "a")),
}
_UNTYPED: Final = (None, 1, 0.5, "a", b"a", (1, ("a",)), Decimal(1), Colour.RED, Ticket(1, "a"))


def draw_field_type(rng: Random, depth: int = 3) -> Type:
    """Draw the type of a field: a frozen value, or collections nested up to `depth` levels."""
    if not depth or rng.random() < 0.25:  # noqa: PLR2004 - a probability
        return draw_value_type(rng)
    origin: Any = rng.choice((list, list, dict, dict, set, SortedDict, SortedList, SortedSet))
    if origin in (set, SortedList, SortedSet):
        return origin[_draw_sortable_type(rng)]
    element = draw_field_type(rng, depth - 1) if rng.randrange(12) else Any
    return origin[element] if origin is list else origin[_draw_sortable_type(rng), element]


def _draw_sortable_type(rng: Random) -> Type:
    return rng.choice((int, str, Ticket, rng.choice(list(_SORTABLE))))


def draw_value_type(rng: Random, depth: int = 2, *, may_be_mutable: bool = False) -> Type:
    """Draw the type of a frozen value, or of a part of one if it `may_be_mutable`."""
    origins: Sequence[Any] = (None, None, tuple, "Box", "Crate", NoneType)
    if may_be_mutable:
        origins = (None, tuple, "Box", NoneType, list, list, list, dict, dict, "Note")
    origin = rng.choice(origins) if depth else None
    if origin is None:
        return rng.choice(list(_SIMPLE))
    if isinstance(origin, str):
        content_depth = depth - may_be_mutable
        return _record_class(origin, draw_value_type(rng, content_depth, may_be_mutable=True))
    inner = draw_value_type(rng, depth - 1, may_be_mutable=may_be_mutable)
    if origin is NoneType:
        return inner | None
    if origin is dict:
        return origin[_draw_sortable_type(rng), inner]
    return origin[inner, ...] if origin is tuple else origin[inner]


def draw_value(rng: Random, annotation: Type) -> Any:  # noqa: ANN401 - a value of any type
    """Draw a value that shares no mutable part with any other."""
    if annotation is Any:
        return construct_again(rng.choice(_UNTYPED))
    if annotation in _SIMPLE:
        return construct_again(rng.choice(_SIMPLE[annotation]))
    origin, arguments = origin_of(annotation), get_args(annotation)
    if is_union(annotation):
        member = rng.choice(arguments)
        return None if member is NoneType else draw_value(rng, member)
    if is_record(annotation):
        return origin(draw_value(rng, str), draw_value(rng, content_type(annotation)))
    count = rng.choice((0, 1, 2, 4))
    if issubclass(origin, dict):
        return origin([tuple(draw_value(rng, part) for part in arguments) for _ in range(count)])
    return origin([draw_value(rng, arguments[0]) for _ in range(count)])


def construct_again(value: Any) -> Any:  # noqa: ANN401 - a value of any type
    """Return a deep copy of a value, for which the constructors of its records have run."""
    cls: Type = type(value)
    if cls is Ticket:
        return Ticket(value.priority, value.note)
    if is_record(cls):
        return cls(value.label, construct_again(value.content))
    if cls in (list, tuple, dict):
        return cls(map(construct_again, value.items() if cls is dict else value))
    return value
