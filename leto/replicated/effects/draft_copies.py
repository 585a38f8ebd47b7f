"""The copying of a machine's collections into a draft, and the comparison of the two, in steps.

A leader sends no heartbeat while it works, and a key such as a `UUID` is hashed and compared in
Python. So both take a limited number of elements at a time. Neither collection may change between
two steps.

A draft shares a small inner collection with the machine until a command reads it. A large one is
copied together with its field, because a command cannot pause.
"""

from collections.abc import Iterable
from functools import partial
from itertools import compress
from operator import is_not
from typing import Any

from leto.replicated.codec import NotPlain
from leto.replicated.contents import is_large
from leto.replicated.effects.differences import encode
from leto.replicated.effects.draft_contents import DraftDict, empty_copy
from leto.replicated.effects.draft_sets import DraftSet
from leto.replicated.effects.journal import Journal
from leto.replicated.encoding import to_bytes
from leto.replicated.sorted_contents import SharedSortedDict
from leto.replicated.value_types import ValueType
from leto.steps import ELEMENTS_AT_ONCE, Steps, iter_chunks

# ruff: noqa: ANN401 - values, collections and their stored types


def copy_collection(stored: Any, journal: Journal) -> Any:
    """Return a collection of a draft with the same elements, including any inner collections."""
    copy = empty_copy(stored, journal)
    for columns in _parts_of(stored):
        _extend(copy, columns)
    return copy


def copy_in_steps(stored: Any, journal: Journal) -> Steps[Any]:
    """Do the same in steps, and also copy the inner collections that are large."""
    copy, stored_type = empty_copy(stored, journal), stored.stored_type
    for number, columns in enumerate(_parts_of(stored)):
        if number:
            yield
        for position, inner in enumerate(columns[-1]) if stored_type.is_nested else ():
            if is_large(inner):
                columns[-1][position] = yield from copy_in_steps(inner, journal)
            if inner.stored_type.is_nested:  # then even `is_large` may have taken a step's time
                yield
        _extend(copy, columns)
    return copy


def _extend(copy: Any, columns: tuple[list[Any], ...]) -> None:
    getattr(copy, "fill_in_order", copy.fill)(*columns)
    if isinstance(table := getattr(copy, "elements", copy), DraftDict):
        table.recorded_length = len(table)


def _parts_of(collection: Any) -> Iterable[tuple[list[Any], ...]]:
    """Return consecutive parts of the content, each as the arguments of the collection's `fill`."""
    is_dict = isinstance(collection, dict)
    if len(collection) <= ELEMENTS_AT_ONCE:
        return [collection.stored_copy() if is_dict else (collection.stored_copy(),)]
    columns: list[Iterable[Any]]
    if isinstance(collection, SharedSortedDict):
        columns = [collection, map(partial(dict.__getitem__, collection), collection)]
    elif is_dict:
        columns = [dict.keys(collection), dict.values(collection)]
    else:
        columns = [list.__iter__(collection) if isinstance(collection, list) else collection]
    return zip(*map(iter_chunks, columns), strict=False)


def is_equal_in_steps(stored_type: Any, drafted: Any, stored: Any) -> Steps[bool]:
    """Return whether a value or collection of a draft would be stored like that of the machine."""
    if drafted is stored:
        return True
    if isinstance(stored_type, ValueType):
        return _are_encoded_alike(stored_type, [drafted], [stored])
    if not hasattr(drafted, "stored_copy") or len(drafted) != len(stored):
        return False
    is_set, element = isinstance(drafted, DraftSet), stored_type.element
    if is_set and len(drafted.elements) != len(drafted):
        return False
    parts = zip(_parts_of(drafted), _parts_of(stored), strict=False)
    for number, (own, other) in enumerate(parts):
        if number:
            yield
        if is_set and not set.issuperset(drafted, own[0]):
            return False
        if isinstance(stored, dict) and not _are_equal(stored_type.key, own[0], other[0]):
            return False
        if stored_type.is_nested:
            is_equal = yield from _are_collections_equal(element, own[-1], other[-1])
        else:
            is_equal = _are_equal(element, own[-1], other[-1])
        if not is_equal:
            return False
    return True


def _are_collections_equal(stored_type: Any, drafted: list[Any], stored: list[Any]) -> Steps[bool]:
    count = 0  # the elements since the last step
    for own, other in compress(zip(drafted, stored, strict=True), map(is_not, drafted, stored)):
        if not (yield from is_equal_in_steps(stored_type, own, other)):
            return False
        count += ELEMENTS_AT_ONCE if stored_type.is_nested and is_large(other) else len(other)
        if count >= ELEMENTS_AT_ONCE:
            count = 0
            yield
    return True


def _are_equal(value_type: ValueType, drafted: list[Any], stored: list[Any]) -> bool:
    return drafted == stored or _are_encoded_alike(value_type, drafted, stored)  # such as NaN


def _are_encoded_alike(value_type: ValueType, *lists: list[Any]) -> bool:
    try:
        first, second = [to_bytes([encode(value_type, each) for each in part]) for part in lists]
    except NotPlain:
        return False
    return first == second
