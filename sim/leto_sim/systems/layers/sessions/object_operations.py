"""Random changes that work alike on a replicated object's fields and on plain Python values.

A change follows a random path into a field, and there calls a method or assigns a value. All its
choices come from a seeded generator, so the same seed makes the same change to equal objects.
"""

import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from copy import deepcopy
from functools import partial
from random import Random
from typing import Any, Final, TypeAlias, get_args

import attrs
from sortedcontainers import SortedDict, SortedList, SortedSet

from leto.replicated.codec import Type, origin_of
from leto.replicated.tagged import is_union
from leto_sim.systems.layers.sessions.object_types import (
    Record,
    content_type,
    draw_value,
    is_record,
)

# ruff: noqa: ANN401 - the values have generated types


@attrs.frozen
class _Arguments:
    """The source of an operation's arguments, for a collection of type `annotation`."""

    rng: Random
    annotation: Type

    def first(self) -> Any:
        """Draw an element of a list or set, or a key of a dict."""
        return draw_value(self.rng, get_args(self.annotation)[0])

    def value(self) -> Any:
        """Draw a value of a dict."""
        return draw_value(self.rng, get_args(self.annotation)[1])

    def several(self) -> list[Any]:
        return [self.first() for _ in range(self.rng.randrange(3))]

    def other(self) -> Any:
        """Draw another collection of the same type."""
        return draw_value(self.rng, self.annotation)

    def index(self) -> int:
        return self.rng.randint(-3, 3)

    def slice(self) -> slice:
        start, stop = (self.rng.choice((None, self.index())) for _ in range(2))
        return slice(start, stop, self.rng.choice((None, None, None, 2, -1)))


Operation: TypeAlias = Callable[[Any, _Arguments], object]

_ON_ALL: Final[Sequence[Operation]] = (
    lambda target, _: target.clear(),
    lambda target, _: (target.copy(), deepcopy(target)),
    lambda target, draw: (len(target), draw.first() in target),
)
_ON_SEQUENCES: Final[Sequence[Operation]] = (
    lambda target, _: target.pop(),
    lambda target, draw: target.pop(draw.index()),
    lambda target, draw: target.remove(draw.first()),
    lambda target, draw: operator.delitem(target, draw.index()),
    lambda target, draw: operator.delitem(target, draw.slice()),
    lambda target, draw: (target[draw.slice()], list(reversed(target))),
)
_ON_LISTS: Final[Sequence[Operation]] = (
    *[lambda target, draw: target.append(draw.first())] * 3,
    lambda target, draw: target.extend(draw.several()),
    lambda target, draw: target.insert(draw.index(), draw.first()),
    lambda target, draw: operator.setitem(target, draw.index(), draw.first()),
    lambda target, draw: operator.setitem(target, draw.slice(), draw.several()),
    lambda target, draw: target.append(target.pop(draw.index())),
    lambda target, _: target.reverse(),
    lambda target, draw: target.sort(key=describe, reverse=draw.index() < 0),
    lambda target, draw: target.__imul__(draw.rng.randrange(2)),
)
_ON_DICTS: Final[Sequence[Operation]] = (
    *[lambda target, draw: operator.setitem(target, draw.first(), draw.value())] * 3,
    lambda target, draw: operator.delitem(target, draw.first()),
    lambda target, draw: target.pop(draw.first(), None),
    lambda target, _: target.popitem(),
    lambda target, draw: target.setdefault(draw.first(), draw.value()),
    lambda target, draw: target.update(draw.other()),
    lambda target, draw: operator.setitem(target, draw.first(), target.pop(draw.first())),
    lambda target, draw: (target.get(draw.first()), list(target.values())),
)
_ON_SETS: Final[Sequence[Operation]] = (
    *[lambda target, draw: target.add(draw.first())] * 3,
    lambda target, draw: target.remove(draw.first()),
    lambda target, draw: target.discard(draw.first()),
    lambda target, draw: target.update(draw.several(), draw.several()),
    lambda target, draw: target.difference_update(draw.several()),
    lambda target, draw: target.symmetric_difference_update(draw.several()),
    lambda target, draw: len(target.__isub__(set(draw.several()))),
    lambda target, draw: len(target & set(draw.several())),
    lambda target, draw: (target | set(draw.several()), target - set(draw.several())),
)
_ON_SORTED: Final[Sequence[Operation]] = (
    lambda target, draw: list(target.irange(draw.first(), draw.first())),
    lambda target, draw: (target.bisect_left(draw.first()), list(target.islice(draw.index()))),
)
_OPERATIONS: Final[Mapping[type, Sequence[Operation]]] = {
    list: (*_ON_ALL, *_ON_SEQUENCES, *_ON_LISTS),
    dict: (*_ON_ALL, *_ON_DICTS),
    set: (*_ON_ALL, *_ON_SETS),
    SortedSet: (*_ON_ALL, *_ON_SETS, *_ON_SEQUENCES, *_ON_SORTED),
    SortedList: (
        *(*_ON_ALL, *_ON_SEQUENCES, *_ON_SORTED),
        *[lambda target, draw: target.add(draw.first())] * 4,
        lambda target, draw: target.update(draw.several()),
        lambda target, draw: target.discard(draw.first()),
        lambda target, draw: target.__imul__(draw.rng.randrange(3) if len(target) < 5 else 1),  # noqa: PLR2004
    ),
    SortedDict: (
        *(*_ON_ALL, *_ON_DICTS, *_ON_SORTED),
        lambda target, draw: target.popitem(draw.index()),
        lambda target, draw: target.peekitem(draw.index()),
        lambda target, draw: operator.delitem(target.keys(), draw.slice()),
    ),
}
_AUGMENTED: Final[Mapping[type, Callable[[Any, Any], object]]] = {
    **dict.fromkeys((list, tuple, SortedList), operator.iadd),
    **dict.fromkeys((dict, set, SortedDict, SortedSet), operator.ior),
}


def change(rng: Random, annotation: Type, value: Any, assign: Callable[[Any], None] | None) -> str:
    """Change `value` or something in it, and return the result of the operation as text.

    `assign` puts another value in its place. It is None for a part of a frozen value.
    """
    if is_union(annotation) and value is not None and len(get_args(annotation)) == 2:  # noqa: PLR2004
        annotation = get_args(annotation)[0]
    origin = origin_of(annotation)
    parts = _parts_of(annotation, value)
    if parts and rng.randrange(3):
        part_type, get_part, assign_part = rng.choice(parts)
        return change(rng, part_type, get_part(), assign_part)
    if origin in _OPERATIONS and (assign is None or rng.randrange(5)):
        return describe(rng.choice(_OPERATIONS[origin])(value, _Arguments(rng, annotation)))
    if assign is not None:
        assign(_derive(rng, annotation, value))
    return ""


def _derive(rng: Random, annotation: Type, value: Any) -> object:
    """Return a value to assign in the place of `value`, which often shares parts with it."""
    origin = origin_of(annotation)
    if rng.randrange(3) == 0 or (get_args(annotation)[1:] == (str,) and origin is tuple):
        return draw_value(rng, annotation)
    if is_record(annotation):
        content = value.content
        if rng.randrange(2):
            content = _derive(rng, content_type(annotation), content)
        return annotation(draw_value(rng, str), content)
    if origin is tuple and rng.randrange(2):
        return value[1:] + value[:1] if rng.randrange(2) else value[1:]
    if origin in _AUGMENTED:
        return _AUGMENTED[origin](value, draw_value(rng, annotation))
    return draw_value(rng, annotation)


def _parts_of(
    annotation: Type, value: Any
) -> list[tuple[Type, Callable[[], Any], Callable[[Any], None] | None]]:
    """Return the type of each part of a value, and functions that get and assign that part."""
    origin, arguments = origin_of(annotation), get_args(annotation)
    if is_record(annotation):
        assign = partial(setattr, value, "content") if annotation.__name__ == "Note" else None
        return [(content_type(annotation), lambda: value.content, assign)]
    positions: Iterable[object] = ()
    if origin is list or (origin is tuple and arguments[-1] is ...):
        positions, part_type = range(len(value)), arguments[0]
    elif origin in (dict, SortedDict):
        positions, part_type = value, arguments[1]
    else:
        return []
    return [
        (
            part_type,
            partial(operator.getitem, value, position),
            None if origin is tuple else partial(operator.setitem, value, position),
        )
        for position in positions
    ]


def describe(value: Any) -> str:
    """Return a value as text that shows its types and its order, except for that of a set."""
    if isinstance(value, Record):
        return f"{type(value).__name__}{describe(tuple(map(value.__getattribute__, _PARTS)))}"
    if isinstance(value, dict):
        entries = (f"{key!r}: {describe(item)}" for key, item in value.items())
        return f"{{{', '.join(entries)}}}"
    if isinstance(value, list | SortedList | SortedSet):
        return f"[{', '.join(map(describe, value))}]"
    if isinstance(value, AbstractSet):
        return f"{{{', '.join(sorted(map(describe, value)))}}}"
    return f"({', '.join(map(describe, value))})" if type(value) is tuple else repr(value)


_PARTS: Final = ("label", "content")
