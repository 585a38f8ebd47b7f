"""The search for a stored value that a validator rejects for the same reason as a new one.

A booking whose date had to be in the future stays stored when that date has passed. A command may
still move it, put it into another record, or change its other fields, as it could in Python. Leto
then validates the result, and must not blame the command for the date. So a rejection does not
count if it has a *precedent*: a stored record, from which the new one may stem, gets it too.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from leto.replicated.codec import NotPlain
from leto.replicated.stored.codecs import stored_codec
from leto.replicated.stored.rejections import (
    Reason,
    Rejections,
    collect_rejections,
    may_have_precedent,
)
from leto.replicated.stored.structure import column_of, field_names, find_records

_UNRELATED_VALUES_MAX: Final = 100


class Precedents:
    """The search within one command.

    Args:
        used: Yields the stored values that the command has copied, replaced or removed.
        stored: The index of all fields of the machine. A command may read an immutable value, or
            move a whole collection, without using a value in that sense.
    """

    def __init__(self, used: Callable[[], Iterable[object]], stored: RecordIndex) -> None:
        self._used_values = used
        self._used, self._stored = RecordIndex(used), stored
        self._reasons: set[Reason] = set()
        self._tried: dict[int, object] = {}  # by identity

    def cover(self, value: object, rejections: Rejections) -> bool:
        """Return whether each rejection of a value has a precedent."""
        if not all(map(may_have_precedent, rejections)):
            return False
        unexplained = rejections.keys() - self._reasons
        candidates = self._find_candidates(value, list(dict.fromkeys(rejections.values())))
        while unexplained and (record := next(candidates, None)) is not None:
            if id(record) not in self._tried:
                self._tried[id(record)] = record
                with collect_rejections() as found, suppress(NotPlain):
                    stored_codec(record.__class__).round_trip(record)
                self._reasons.update(found)
                unexplained.difference_update(found)
        return not unexplained

    def _find_candidates(self, value: object, classes: list[type]) -> Iterator[Any]:
        """Yield stored records of these classes, first those that are cheap to find."""
        records = [record for cls in classes for record in find_records([value], cls)]
        for record in records:
            yield from self._used.find_related(record)
        # A record may share nothing with its origin, for example if its only field is a list.
        unrelated = list(islice(self._used_values(), _UNRELATED_VALUES_MAX))
        for cls in classes:
            yield from find_records(unrelated, cls)
        for record in records:
            yield from self._stored.find_related(record)


class RecordIndex:
    """The records in some values, by their identity and by the value of each field."""

    def __init__(self, values: Callable[[], Iterable[object]]) -> None:
        self._values = values
        self._by_class: dict[type, list[dict[int, object]]] = {}

    def find_related(self, record: object) -> Iterator[object]:
        """Yield the record if it is here, and for each of its fields one that shares the value."""
        cls = type(record)
        if cls not in self._by_class:
            records = list(find_records(list(self._values()), cls))
            self._by_class[cls] = [
                dict(zip(keys, records, strict=True)) for keys in _keys_of(records, cls)
            ]
        for index, [key] in zip(self._by_class[cls], _keys_of([record], cls), strict=True):
            if key in index:
                yield index[key]


def _keys_of(records: list[Any], cls: type) -> Iterator[Iterable[int]]:
    """Yield a key of each record for each index. A deep copy keeps the keys of its fields."""
    yield map(id, records)
    for name in field_names(cls):
        try:
            yield list(map(hash, column_of(records, name)))
        except TypeError:
            yield map(id, column_of(records, name))
