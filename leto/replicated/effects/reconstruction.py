"""Support for the data of Leto 0.6, whose nodes passed each stored value through its constructor.

After an edit of a constructor, such a node has other values than were logged. It writes them into
its snapshots, and as a leader, it refers to them in the log. To *reconstruct* a value is to do the
same, which shows whether two values differ only for that reason.
"""

from collections.abc import Collection
from contextlib import suppress
from copy import copy
from typing import Any

import attrs

from leto.replicated.codec import NotPlain
from leto.replicated.collection_types import DictType, StoredType
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.stored.codecs import depends_on_constructors
from leto.replicated.value_types import ValueType
from leto.replicated.values import codec_of


def reconstruct(value_type: ValueType, value: object) -> object:
    """Return the plain data of what today's constructors make of a stored value."""
    encode = value_type.codec.encode_unchecked
    construct = codec_of(value_type.codec.kind, value_type.codec_level).decode
    with suppress(NotPlain):
        return encode(construct(from_bytes(to_bytes(encode(value)))))
    return encode(value)


def may_differ_by_constructors(stored_type: StoredType) -> bool:
    """Return whether reconstructing could change a field of this type."""
    if isinstance(stored_type, ValueType):
        return depends_on_constructors(stored_type.codec.kind)
    has_such_keys = isinstance(stored_type, DictType) and may_differ_by_constructors(
        stored_type.key
    )
    return has_such_keys or may_differ_by_constructors(stored_type.element)


def reconstructing_type(stored_type: StoredType) -> Any:  # noqa: ANN401 - of the same class
    """Return a type whose `encode_chunks` reconstructs each value."""
    result: Any = copy(stored_type)
    if isinstance(stored_type, ValueType):
        result.codec = attrs.evolve(
            stored_type.codec, encode_unchecked=lambda value: reconstruct(stored_type, value)
        )
        return result
    result.element = reconstructing_type(stored_type.element)
    if isinstance(stored_type, DictType):
        result.key = reconstructing_type(stored_type.key)
    return result


class ReconstructedKeys:
    """An index of keys and elements by their reconstructed data, so that a replay stays linear."""

    def __init__(self) -> None:
        self._by_type: dict[ValueType, dict[bytes, object]] = {}

    def add_all(self, collection: Collection[object], value_type: ValueType) -> None:
        """Index the keys or elements of a collection."""
        index = self._by_type.setdefault(value_type, {})
        index.update({to_bytes(reconstruct(value_type, each)): each for each in collection})

    def find(self, collection: Collection[object], value_type: ValueType, logged: object) -> object:
        """Return the indexed key or element to which a missing one refers, or raise `KeyError`."""
        index = self._by_type.get(value_type, {})
        forms = value_type.codec.encode_unchecked(logged), reconstruct(value_type, logged)
        for form in map(to_bytes, forms):
            if form in index and index[form] in collection:
                return index[form]
        raise KeyError(logged)
