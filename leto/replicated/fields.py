"""The fields of a machine: its annotated attributes, which are all that a snapshot holds.

Responsible for what each begins as, for what may be put into it, and for how it is written: whole, or a
piece at a time where it is a dict, a list or a set.
"""

import copy
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import (
    Callable,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    MutableSequence,
    MutableSet,
)
from datetime import timedelta
from decimal import Decimal
from itertools import islice
from types import FunctionType, NoneType
from typing import Any, ClassVar, Final, get_args

import attrs

from leto.replicated.changes import UndoLog
from leto.replicated.codec import Codec, NotPlain, Type, format_type, origin_of
from leto.replicated.contents import SharedDict, SharedList, SharedSet, shallow_copy
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.tagged import is_union
from leto.replicated.values import (
    check_immutable,
    codec_of,
    describe_unknown_type,
    is_level_independent,
    substitute_type_variables,
)

CHUNK_ELEMENTS: Final = 100
CHUNK_BYTES: Final = 64 << 10  # larger elements are written one by one
_NO_DEFAULT: Final = object()
_TYPES_WITH_EMPTY_DEFAULT: Final = (int, float, str, bool, bytes, Decimal, timedelta)


@attrs.frozen(kw_only=True)
class Field:
    """One value."""

    name: str
    codec: Codec
    default: object

    def initial_value(self, changes: UndoLog) -> object:
        """What it holds in a new machine."""
        return self.to_stored(self.default, changes)

    def to_stored(self, value: object, _changes: UndoLog) -> object:
        """What it holds once this has been put into it."""
        return self.codec.normalize(value)

    def convert(self, content: object, other: "Field", changes: UndoLog) -> object:
        """What it holds once this has been the content of a field of another level."""
        converted = self.empty_value(changes)
        if other.is_level_independent:
            return self.fill(converted, shallow_copy(content))
        for piece in other.encode_chunks(shallow_copy(content)):
            converted = self.add_chunk(converted, from_bytes(to_bytes(piece)))
        return converted

    @property
    def is_level_independent(self) -> bool:
        """Whether its values are the same at all levels."""
        return is_level_independent(self.codec.kind)

    def empty_value(self, _changes: UndoLog) -> object:
        """The content before the first piece of it is read."""
        return None

    def encode_chunks(self, content: object) -> Iterator[object]:
        """A frozen content as JSON has it, in pieces that `add_chunk` takes."""
        yield self.codec.encode_unchecked(content)

    def add_chunk(self, content: object, piece: Any) -> object:  # noqa: ANN401 - what JSON has
        """The content with that piece."""
        return self.fill(content, self.codec.decode(piece))

    def fill(self, _content: Any, values: Any) -> object:  # noqa: ANN401 - of this field
        """The content with these values, which it may hold."""
        return values


@attrs.frozen(kw_only=True)
class DictField(Field):
    """A dict of values by value; `codec` is that of its values."""

    key: Codec

    def empty_value(self, changes: UndoLog) -> object:
        return self.to_stored({}, changes)

    def to_stored(self, value: object, changes: UndoLog) -> object:
        content = SharedDict[Any, Any](changes, self.key.normalize, self.codec.normalize)
        for one, its_value in _require_instance(value, Mapping, self.name).items():
            dict.__setitem__(content, self.key.normalize(one), self.codec.normalize(its_value))
        return content

    def encode_chunks(self, content: Any) -> Iterator[object]:  # noqa: ANN401 - a frozen one
        write_key, write = self.key.encode_unchecked, self.codec.encode_unchecked
        kinds = self.key.kind, self.codec.kind
        rest = iter(content.items())
        while piece := [
            [write_key(key), write(value)] for key, value in islice(rest, CHUNK_ELEMENTS)
        ]:
            size = sum(map(_estimate_bytes, zip(*piece, strict=True), kinds))
            yield from [piece] if size <= CHUNK_BYTES else ([one] for one in piece)

    def add_chunk(self, content: Any, piece: Any) -> object:  # noqa: ANN401 - a SharedDict, and JSON
        read_key, read = self.key.decode, self.codec.decode
        return self.fill(content, [(read_key(key), read(value)) for key, value in piece])

    def fill(self, content: Any, values: Any) -> object:  # noqa: ANN401 - a SharedDict, and pairs
        dict.update(content, values)
        return content

    @property
    def is_level_independent(self) -> bool:
        return is_level_independent(self.key.kind) and super().is_level_independent


@attrs.frozen(kw_only=True)
class ListField(Field):
    """A list of values."""

    def empty_value(self, changes: UndoLog) -> object:
        return self.to_stored([], changes)

    def to_stored(self, value: object, changes: UndoLog) -> object:
        content = SharedList[Any](changes, self.codec.normalize)
        list.extend(
            content, map(self.codec.normalize, _require_instance(value, list | tuple, self.name))
        )
        return content

    def encode_chunks(self, content: Any) -> Iterator[object]:  # noqa: ANN401 - a frozen one
        rest = iter(content)
        while piece := [
            self.codec.encode_unchecked(value) for value in islice(rest, CHUNK_ELEMENTS)
        ]:
            is_small = _estimate_bytes(piece, self.codec.kind) <= CHUNK_BYTES
            yield from [piece] if is_small else ([one] for one in piece)

    def add_chunk(self, content: Any, piece: Any) -> object:  # noqa: ANN401 - a SharedList, and JSON
        return self.fill(content, map(self.codec.decode, piece))

    def fill(self, content: Any, values: Any) -> object:  # noqa: ANN401 - a SharedList, and a list
        list.extend(content, values)
        return content


@attrs.frozen(kw_only=True)
class SetField(ListField):
    """A set of values."""

    def empty_value(self, changes: UndoLog) -> object:
        return self.to_stored(set(), changes)

    def to_stored(self, value: object, changes: UndoLog) -> object:
        elements = SharedDict[Any, None](changes, self.codec.normalize, lambda _: None)
        came = _require_instance(value, set | frozenset | SharedSet, self.name)
        if not isinstance(came, SharedSet):  # Python's have another order on each node
            came = sorted(came, key=lambda element: to_bytes(self.codec.encode(element)))
        for element in came:
            dict.__setitem__(elements, self.codec.normalize(element), None)
        return SharedSet(elements)

    def fill(self, content: Any, values: Any) -> object:  # noqa: ANN401 - a SharedSet, and a list
        dict.update(content._elements, dict.fromkeys(values))  # noqa: SLF001
        return content


def _estimate_bytes(plain: Any, kind: Type) -> int:  # noqa: ANN401 - several of that type
    """How many bytes they will have, about."""
    if kind in (int, float, bool):
        return 0
    return sum(map(len if kind in (str, bytes) else _string_bytes, plain))


def _string_bytes(plain: object) -> int:
    """How many bytes the texts and bytes in plain data have."""
    if isinstance(plain, str | bytes):
        return len(plain)
    if isinstance(plain, dict):
        plain = plain.values()
    return sum(map(_string_bytes, plain)) if isinstance(plain, Iterable) else 0


@attrs.frozen
class NestedMachine:
    """A machine in a machine."""

    name: str
    kind: type[Any]
    variables: Mapping[Any, Type]


def fields_of(
    owner: type[Any], root: type[Any], variables: Mapping[Any, Type], level: int
) -> dict[str, Field | NestedMachine]:
    """The fields of a class, those of its base classes first.

    Args:
        owner: the class.
        root: what all machines inherit from.
        variables: what the class's type variables stand for.
        level: see `converters`.

    Raises:
        NotPlain: a field cannot be replicated; the message says why.
    """
    try:
        hints = typing.get_type_hints(owner)
    except NameError as error:
        raise NotPlain(f"{owner.__name__}: {describe_unknown_type(error)}") from error
    fields: dict[str, Field | NestedMachine] = {}
    for name, hint in hints.items():
        if origin_of(hint) is ClassVar:
            continue
        if any(_is_method(base.__dict__.get(name)) for base in owner.__mro__):
            raise NotPlain(
                f"{owner.__name__}.{name}: a machine has a method of that name: choose another"
            )
        kind = substitute_type_variables(hint, variables)
        default = getattr(owner, name, _NO_DEFAULT)
        try:
            fields[name] = _create_field(name, kind, default, root, level)
        except TypeError as error:
            raise NotPlain(f"{owner.__name__}.{name}: {format_type(kind)}: {error}") from error
    return fields


def _is_method(found: object) -> bool:
    return isinstance(found, property | FunctionType)


def type_variables_of(kind: Type) -> dict[Any, Type]:
    """What type variables stand for in `Queue[str]`, or in a class that inherits from it."""
    origin = origin_of(kind)
    if origin is not kind:
        return dict(zip(getattr(origin, "__parameters__", ()), get_args(kind), strict=False))
    found: dict[Any, Type] = {}
    for base in getattr(kind, "__orig_bases__", ()):
        found |= type_variables_of(base)
    return found


def _create_field(
    name: str,
    kind: Type,
    default: Any,  # noqa: ANN401 - anything
    root: type[Any],
    level: int,
) -> Field | NestedMachine:
    origin, parts = origin_of(kind), get_args(kind)
    if isinstance(origin, type) and issubclass(origin, root):
        if default is not _NO_DEFAULT:
            raise NotPlain("a machine in a machine begins as a new one: leave the default out")
        return NestedMachine(name, origin, type_variables_of(kind))
    if origin not in _COLLECTION_FIELDS:
        if origin in _SUGGESTED_TYPES:
            raise NotPlain(f"a {origin.__name__} may change: write {_SUGGESTED_TYPES[origin]}")
        if reason := check_immutable(kind):
            raise NotPlain(reason)
        if default is _NO_DEFAULT:
            default = _implicit_default(kind)
        codec = codec_of(kind, level)
        return Field(name=name, codec=codec, default=codec.normalize(default))
    for part in parts:
        if reason := check_immutable(part):
            raise NotPlain(f"its values must not change, but {reason}")
    codecs = [codec_of(part, level) for part in parts] or [codec_of(Any, level)] * 2
    made, make = _COLLECTION_FIELDS[origin]
    default = made() if default is _NO_DEFAULT else copy.copy(default)
    if make is DictField:
        return DictField(name=name, key=codecs[0], codec=codecs[1], default=default)
    return make(name=name, codec=codecs[0], default=default)


# What collections begin as, and their fields.
_COLLECTION_FIELDS: Final[Mapping[Any, tuple[type[Any], Callable[..., Field]]]] = {
    dict: (dict, DictField),
    Mapping: (dict, DictField),
    MutableMapping: (dict, DictField),
    list: (list, ListField),
    MutableSequence: (list, ListField),
    set: (set, SetField),
    MutableSet: (set, SetField),
}
_SUGGESTED_TYPES: Final[Mapping[Any, str]] = {
    deque: "list[...], which has append and pop(0)",
    OrderedDict: "dict[..., ...], which keeps its order, too",
    defaultdict: "dict[..., ...], and get or setdefault",
    Counter: "dict[..., int], and get(..., 0)",
}


def _implicit_default(kind: Type) -> object:
    """What a field begins as that was given no default."""
    if kind in _TYPES_WITH_EMPTY_DEFAULT:
        return kind()
    if kind in (None, NoneType) or (is_union(kind) and NoneType in get_args(kind)):
        return None
    if origin_of(kind) is tuple and get_args(kind)[-1] is Ellipsis:
        return ()
    raise NotPlain("it needs a default")


def _require_instance(value: Any, kind: Any, name: str) -> Any:  # noqa: ANN401 - of that kind
    if not isinstance(value, kind):
        raise NotPlain(f"{name} cannot become {value!r:.100}")
    return value
