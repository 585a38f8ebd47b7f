"""A fast comparison of two sequences, which finds the ranges that they have in common.

The result is minimal if elements were only removed or only inserted, and good if a few were moved
or replaced. An exact algorithm, such as that of `difflib`, can take quadratic time.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from itertools import compress, count
from operator import eq, is_not


def match_elements(old: Sequence[Hashable], new: Sequence[Hashable]) -> list[tuple[int, int]]:
    """Return pairs of positions at which `old` and `new` are equal, ascending in both."""
    numbers: dict[Hashable, int] = {}
    old_numbers = [numbers.setdefault(element, len(numbers)) for element in old]
    new_numbers = [numbers.get(element, -1) for element in new]
    shifted = _match_greedily(old_numbers, new_numbers)
    unmoved = list(compress(count(), map(eq, old_numbers, new_numbers)))
    return shifted if len(shifted) > len(unmoved) else list(zip(unmoved, unmoved, strict=True))


def _match_greedily(old: list[int], new: list[int]) -> list[tuple[int, int]]:
    surplus = Counter(old)  # how much more often an element occurs in the rest of `old`
    surplus.subtract(new)
    pairs, old_at, new_at = [], 0, 0
    while old_at < len(old) and new_at < len(new):
        old_skip = new_skip = 0
        if old[old_at] == new[new_at]:
            pairs.append((old_at, new_at))
            old_at, new_at = old_at + 1, new_at + 1
            continue
        if surplus[old[old_at]] > 0:
            old_skip = 1
        elif surplus[new[new_at]] < 0:
            new_skip = 1
        else:  # each occurs later in the other sequence, so go on with the nearer one
            for distance in count(1):
                if old[old_at + distance] == new[new_at]:
                    old_skip = distance
                    break
                if new[new_at + distance] == old[old_at]:
                    new_skip = distance
                    break
        surplus.subtract(old[old_at : old_at + old_skip])
        surplus.update(new[new_at : new_at + new_skip])
        old_at, new_at = old_at + old_skip, new_at + new_skip
    return pairs


def identical_ends(old: Sequence[object], new: Sequence[object]) -> tuple[int, int]:
    """Count the identical objects at the start of two sequences, and then those at the end."""
    shorter = min(len(old), len(new))
    prefix = next(compress(count(), map(is_not, old, new)), shorter)
    suffix = next(compress(count(), map(is_not, reversed(old), reversed(new))), shorter)
    return prefix, min(suffix, shorter - prefix)


def as_ranges(positions: Iterable[int]) -> list[list[int]]:
    """Join consecutive positions into ranges `[start, stop]`."""
    ranges: list[list[int]] = []
    for position in positions:
        if ranges and ranges[-1][1] == position:
            ranges[-1][1] += 1
        else:
            ranges.append([position, position + 1])
    return ranges
