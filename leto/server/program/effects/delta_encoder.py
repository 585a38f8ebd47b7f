"""The leader's choice of `deltas`: which values get a base, and which of its ranges they reuse.

Each large value in a call's effects becomes a base. That of a field or a dict's value is found by
its place in the object, and that of a list's or set's element by its content. So a record is logged
whole once, and then only as far as it changes. All bases are deleted when they are too large
together. That also happens each hour, so that deleted data leaves the snapshots.

Invariants:
    1. A delta expands to exactly the effects that it replaces, whichever bases it refers to.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Final, NamedTuple

from leto.replicated.effects.formats import (
    ADD,
    DICT,
    INSERT,
    PUSH,
    REPLACE,
    Change,
    Edit,
    Splice,
    steps_of,
)
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.schema.model import Plain
from leto.server.program.effects.deltas import DELTA_PREFIX, Bases

VALUE_BYTES_MIN: Final = 512  # a delta would save little of a smaller value
BASES_BYTES_MAX: Final = 8 << 20
BASES_TTL_MS: Final = 3_600_000
MATCH_BYTES_MIN: Final = 32  # a range and the part after it take about as much
_SEARCHES_MAX: Final = 200  # for one value, because each may read the whole base
_PARTS_MAX: Final = 4_000

_Part = bytes | list[int]


class _Value(NamedTuple):
    """A large value in a call's effects. `place` is the same for one that replaces another."""

    place: bytes
    is_element: bool  # of a list or set, where it can be replaced at another position
    start: int
    stop: int


class DeltaEncoder:
    """The encoder for one log entry, which starts from the applied `bases` at the time `now_ms`.

    Attributes:
        effects_bytes_min: The size below which `encode` need not be called.
    """

    def __init__(self, bases: Bases, now_ms: int) -> None:
        self._applied = self._bases = bases
        self._names: dict[bytes, str] | None = None  # by content, once an element has needed one
        self._now_ms = max(now_ms, 1)
        self.effects_bytes_min = 1 if bases.by_name and self._have_expired() else VALUE_BYTES_MIN

    def _have_expired(self) -> bool:
        cleared_at_ms = self._bases.cleared_at_ms
        return not cleared_at_ms or self._now_ms - cleared_at_ms > BASES_TTL_MS

    def encode(self, effects: bytes, bytes_max: int) -> bytes:
        """Return what to log for a call's effects: themselves, or a delta of up to `bytes_max`."""
        values = _find_large_values(effects) if len(effects) <= 2 * BASES_BYTES_MAX else []
        names = self._name_bases(values, effects)
        sizes = {name: each.stop - each.start for name, each in zip(names, values, strict=True)}
        if sum(sizes.values()) > BASES_BYTES_MAX:
            return effects
        latest = {name: self._bases.by_name.get(name, b"") for name in sizes}
        growth_bytes = sum(sizes.values()) - sum(map(len, latest.values()))
        pieces: list[object] = []
        if self._have_expired() or self._bases.size_bytes + growth_bytes > BASES_BYTES_MAX:
            pieces, latest = [self._now_ms], dict.fromkeys(latest, b"")
        if not values and not (pieces and self._bases.by_name):
            return effects
        offset = 0
        for name, (_, _, start, stop) in zip(names, values, strict=True):
            content = effects[start:stop]
            pieces += [effects[offset:start], [name, *_compare(latest[name], content)]]
            latest[name], offset = content, stop
        delta = DELTA_PREFIX + to_bytes([*pieces, effects[offset:]])
        if len(delta) > bytes_max:
            return effects
        if self._bases is self._applied:
            self._bases = self._applied.copy()
        expanded = self._bases.expand(delta)
        assert expanded == effects, "a delta expands to its effects"
        if self._names is not None:
            self._names.update({content: name for name, content in latest.items()})
        return delta

    def _name_bases(self, values: list[_Value], effects: bytes) -> list[str]:
        """Return the base of each value. A new element gets that of the one that it replaces."""
        names, by_place = [], dict[bytes, str]()
        for place, is_element, start, stop in values:
            if is_element:
                content = effects[start:stop]
                name = self._name_of(content) or by_place.get(place) or _digest(content)
                by_place.setdefault(place, name)
            else:
                name = _digest(place)
            names.append(name)
        return names

    def _name_of(self, content: bytes) -> str | None:
        if self._names is None:
            self._names = {base: name for name, base in self._bases.by_name.items()}
        return self._names.get(content)


def _digest(data: bytes) -> str:
    return blake2b(data, digest_size=8).hexdigest()


def _find_large_values(effects: bytes) -> list[_Value]:
    """Return the large values in the order of their bytes."""
    texts, binaries = [], []  # the encoding puts all `bytes` after the JSON text
    for path, change in from_bytes(effects).items():
        for place, is_element, plain in _values_in(change, [path]):
            text, _, binary = to_bytes(plain).partition(b"\0")
            if len(text) >= VALUE_BYTES_MIN:
                texts.append((to_bytes(place), is_element, text))
            if len(binary) >= VALUE_BYTES_MIN:
                binaries.append((to_bytes([*place, "bytes"]), is_element, binary))
    found, stop = [], 0
    for encoded_place, is_element, content in texts + binaries:
        if (start := effects.find(content, stop)) >= 0:
            stop = start + len(content)
            found.append(_Value(encoded_place, is_element, start, stop))
    return found


def _values_in(change: Change, place: list[Plain]) -> Iterator[tuple[list[Plain], bool, Plain]]:
    """Yield each value that a change stores or removes; see `_Value`."""
    if change[0] in (REPLACE, INSERT):
        yield place, False, change[1]
    elif change[0] == DICT:
        for key, inner in change[2]:
            yield from _values_in(inner, [*place, key])
    else:
        for number, step in enumerate(steps_of(change)):
            if isinstance(step, Edit):
                yield from _values_in(step.change, [*place, step.position])
            elif isinstance(step, Splice):
                for elements in step.removed, step.added:
                    for position, plain in enumerate(elements, step.position):
                        yield [*place, position], True, plain
            else:  # an element is typically replaced by a removal and the addition after it
                is_addition = step.kind in (ADD, PUSH)
                yield [*place, number - is_addition], True, step.element


def _compare(base: bytes, content: bytes) -> list[_Part]:
    """Return `content` as ranges of `base`, and the bytes between them."""
    parts: list[_Part] = []
    # `content[done:]` has no part yet, and may resume `base[expected:]`.
    done = probe = expected = 0
    searches_left = _SEARCHES_MAX if base else 0
    while searches_left and len(parts) < _PARTS_MAX and probe + MATCH_BYTES_MIN <= len(content):
        # After bytes that were overwritten, the match goes on without a shift, and needs no search.
        ahead = content[probe + MATCH_BYTES_MIN : probe + 2 * MATCH_BYTES_MIN]
        found = expected + probe + MATCH_BYTES_MIN - done
        if len(ahead) == MATCH_BYTES_MIN and base.startswith(ahead, found):
            probe += MATCH_BYTES_MIN
        else:
            searches_left -= 1
            found = _search(base, content[probe : probe + MATCH_BYTES_MIN], expected)
        if found < 0:
            probe += max(MATCH_BYTES_MIN // 4, (probe - done) // 2, 1)
            continue
        before, after = _measure_match(base, found, memoryview(content)[done:], probe - done)
        if probe - before > done:
            parts.append(content[done : probe - before])
        parts.append([found - before, found + after])
        done = probe = probe + after
        expected = found + after
    return [*parts, content[done:]] if done < len(content) else parts


def _search(base: bytes, sample: bytes, expected: int) -> int:
    found = base.find(sample, expected)
    return found if found >= 0 else base.find(sample, 0, expected + len(sample))


def _measure_match(base: bytes, base_at: int, content: memoryview, at: int) -> tuple[int, int]:
    """Count the equal bytes before these two positions, and those that start there."""
    return (
        _longest(at, lambda size: base.endswith(content[at - size : at], 0, base_at)),
        _longest(len(content) - at, lambda size: base.startswith(content[at : at + size], base_at)),
    )


def _longest(size_max: int, matches: Callable[[int], bool]) -> int:
    return bisect_left(range(1, size_max + 1), True, key=lambda size: not matches(size))  # noqa: FBT003
