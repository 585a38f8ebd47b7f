"""SORT: the elements of a list, a set or a sorted set in another order.

Responsible for the order, and for the keys that patterns lead to: `weight_*` is for each element the
key that has it in place of the star, `user_*->name` a field of such a hash.
"""

from typing import TYPE_CHECKING, Final, TypeAlias

import attrs

from leto.kv import errors
from leto.kv.commands.options import Options, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.hashes import Hash
from leto.kv.types.lists import List
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import SortedSet
from leto.resp import Reply, Request, parse_double
from leto.steps import (
    ELEMENTS_AT_ONCE,
    Incremental,
    Steps,
    collect,
    iter_chunks,
    release,
    sort_in_steps,
    untrack_gc,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

command = CommandGroup("generic")

_ELEMENT_PATTERN: Final = b"#"  # the pattern that leads to the element
_WHITESPACE: Final = b" \t\n\v\f\r"

_Sortable: TypeAlias = List | Set | SortedSet


@command(
    "SORT key [BY by-pattern] [LIMIT offset count] [GET get-pattern] ... [ASC | DESC] [ALPHA] [STORE destination]",
    "write denyoom @set @sortedset @list @dangerous; 1.0.0",
    "Sort a list, set or sorted set, and perhaps store the result",
    differs="ALPHA compares bytes and ignores the locale.",
    writes_with="STORE",
)
def sort(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    options, value = read_options(arguments), keyspace.get(arguments[1])
    if not isinstance(value, _Sortable | None):
        return errors.WRONG_TYPE
    destination = options.get_bytes("STORE")
    if destination is None:
        return sort_ro(keyspace, arguments, stamp_ms)

    def answer() -> Steps[Reply]:
        found = yield from _sort(keyspace, value, options)
        stored = List()
        for piece in iter_chunks(found):
            stored.load([element or b"" for element in piece])
            yield
        keyspace.remove(destination)
        if found:
            keyspace.put(destination, stored)
        return len(found)

    return keyspace.run_steps(answer(), 0 if value is None else len(value))


@command(
    "SORT_RO key [BY by-pattern] [LIMIT offset count] [GET get-pattern] ... [ASC | DESC] [ALPHA]",
    "readonly movablekeys @set @sortedset @list @dangerous; 7.0.0",
    "Sort a list, set or sorted set",
)
def sort_ro(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    options, value = read_options(arguments), keyspace.get(arguments[1])
    if not isinstance(value, _Sortable | None):
        return errors.WRONG_TYPE
    count = 0 if value is None else len(value)
    seen = keyspace if count <= ELEMENTS_AT_ONCE else keyspace.view()  # by the patterns
    return keyspace.run_steps(_sort(seen, value, options), count)


def _sort(
    keyspace: Keyspace, value: _Sortable | None, options: Options
) -> Steps[tuple[bytes | None, ...]]:
    elements: list[bytes] = []
    match value:
        case None:
            pass
        case List():
            elements = yield from collect(value.elements)
        case Set():
            elements = yield from collect(value.members)
        case SortedSet():
            elements = yield from collect(member for _, member in value.order)
    yield  # to copy, to cut or to free a list of a million takes a while each time
    by, descends = options.get_bytes("BY"), "DESC" in options
    if by is None or b"*" in by:  # else it would be the same for all, and they keep their order
        elements = yield from _sort_by_weight(keyspace, elements, options)
    else:
        if isinstance(value, Set):  # a set has no order; Redis sorts it only for STORE and scripts
            elements = yield from sort_in_steps(elements)
        if descends:
            elements.reverse()
    yield
    start, count = max(0, options.get_int("LIMIT", 0)), options.get_int("count", -1)
    if count >= 0:
        del elements[start + count :]
    del elements[:start]
    if "GET" not in options:
        found = untrack_gc(tuple(elements))
        yield
        elements.clear()
        return found
    patterns = [_Pattern.parse(pattern) for pattern in options.get_all("GET")]
    looked_up = (pattern.look_up(keyspace, each) for each in elements for pattern in patterns)
    return tuple((yield from collect(looked_up)))


def _sort_by_weight(
    keyspace: Keyspace, elements: list[bytes], options: Options
) -> Steps[list[bytes]]:
    pattern, descends = _Pattern.parse(options.get_bytes("BY", _ELEMENT_PATTERN)), "DESC" in options
    weights: Sequence[bytes | None] = elements
    if not pattern.is_element:
        weights = yield from collect(pattern.look_up(keyspace, element) for element in elements)
    if "ALPHA" in options:
        # What has no weight comes first; among equals their order stays, whichever way it goes.
        sign = -1 if descends else 1
        texts = yield from sort_in_steps(
            (weight is not None, weight or b"", sign * place)
            for place, weight in enumerate(weights)
        )
        if descends:
            texts.reverse()
        return (yield from collect(elements[abs(place)] for _, _, place in release(texts)))
    scored: list[tuple[float, bytes]] = untrack_gc([])
    for pairs in iter_chunks(zip(elements, weights, strict=True)):
        for element, weight in pairs:
            # Blanks may come before a number, but not after it.
            score = parse_double(weight.lstrip(_WHITESPACE)) if weight else 0.0
            if score is None:
                raise CommandError(errors.NOT_DOUBLES)
            scored.append((score, element))
        yield
    scored = yield from sort_in_steps(release(scored))
    if descends:
        scored.reverse()
    return (yield from collect(element for _, element in release(scored)))


@attrs.frozen
class _Pattern:
    """What leads from an element to a value."""

    prefix: bytes  # the star
    suffix: bytes
    field: bytes  # of a hash; empty: the value is a string
    has_star: bool  # there is a star
    is_element: bool

    @classmethod
    def parse(cls, pattern: bytes) -> "_Pattern":
        """Take a pattern of BY or GET apart."""
        before, star, rest = pattern.partition(b"*")
        after, _, field = rest.partition(b"->")
        return cls(before, after if field else rest, field, bool(star), pattern == _ELEMENT_PATTERN)

    def look_up(self, keyspace: Keyspace, element: bytes) -> bytes | None:
        """Return the value that the pattern names for an element, or None if there is none."""
        if self.is_element:
            return element
        if not self.has_star:
            return None
        value = keyspace.get(self.prefix + element + self.suffix)
        if self.field:
            return value.fields.get(self.field) if isinstance(value, Hash) else None
        return value if isinstance(value, bytes) else None
