"""The fields of a replicated machine: its annotated attributes, which make up its snapshot.
Values are serialized as chunks of *plain data* (JSON values and bytes); `NotPlain` is raised if
that is impossible. The *command level* is the cluster-wide version of that encoding.

A field object knows the field's initial value, validates assignments, and serializes the value.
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
from functools import partial
from itertools import islice
from types import FunctionType, NoneType
from typing import Any, ClassVar, Final, TypeVar, get_args

import attrs

from leto.replicated.changes import UndoLog
from leto.replicated.codec import Codec, NotPlain, Type, format_type, origin_of
from leto.replicated.contents import SharedDict, SharedList, SharedSet, shallow_copy
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.mutable_parts import may_have_mutable_part
from leto.replicated.tagged import is_union
from leto.replicated.values import (
    check_immutable,
    codec_of,
    describe_unknown_type,
    is_encoding_independent,
    substitute_type_variables,
)
from leto.replicated.working_copies import CopyingDict, CopyingList

MethodT = TypeVar("MethodT", bound=Callable[..., object])

CHUNK_ELEMENTS: Final = 100
CHUNK_BYTES: Final = 64 << 10  # a larger chunk is split into single elements
_NO_DEFAULT: Final = object()
_TYPES_WITH_EMPTY_DEFAULT: Final = (int, float, str, bool, bytes, Decimal, timedelta)


@attrs.frozen(kw_only=True)
class Field:
    """A field that holds one immutable value, and the base class of collection fields."""

    name: str
    codec: Codec
    default: object
    copies_on_read: bool = False  # its values may have mutable parts; see `working_copies`

    def initial_value(self, undo_log: UndoLog) -> object:
        """Return the field's value in a new machine."""
        return self.to_stored(self.default, undo_log)

    def to_stored(self, value: object, _undo_log: UndoLog) -> object:
        """Validate an assigned value, and return the form in which the field stores it."""
        return self.codec.normalize(value)

    def convert(self, stored: object, old_field: "Field", undo_log: UndoLog) -> object:
        """Re-encode a value after the command level has changed, and return its new stored form.

        `old_field` is this field's definition at the old level, and `stored` is its current value.
        The value is encoded by the old field and decoded by this one, as if restored from a
        snapshot. If its type is the same in both encodings, it is only copied.
        """
        converted = self.empty_value(undo_log)
        if old_field.is_encoding_independent:
            return self.fill(converted, shallow_copy(stored))
        for chunk in old_field.encode_chunks(shallow_copy(stored)):
            converted = self.add_chunk(converted, from_bytes(to_bytes(chunk)))
        return converted

    @property
    def is_encoding_independent(self) -> bool:
        """True if the field's values need no conversion when the encoding's version changes."""
        return is_encoding_independent(self.codec.kind)

    def empty_value(self, _undo_log: UndoLog) -> object:
        """Return the value to which `add_chunk` adds the first chunk."""
        return None

    def encode_chunks(self, stored: object) -> Iterator[object]:
        """Yield a copy of the field's value as chunks of plain data, which `add_chunk` decodes."""
        yield self.codec.encode_unchecked(stored)

    def add_chunk(self, stored: object, chunk: Any) -> object:  # noqa: ANN401 - plain data
        """Decode a chunk, add it to the partly restored value `stored`, and return the result."""
        return self.fill(stored, self.codec.decode(chunk))

    def fill(self, _stored: Any, values: Any) -> object:  # noqa: ANN401 - depends on the field
        """Add decoded `values` to a stored value without undo records, and return the result.

        A single-value field has nothing to add to, so `values` replaces its value.
        """
        return values


@attrs.frozen(kw_only=True)
class DictField(Field):
    """A field that holds a dict. `key` is the codec of its keys, and `codec` of its values."""

    key: Codec

    def empty_value(self, undo_log: UndoLog) -> object:
        """Return an empty dict that records its changes in `undo_log`."""
        return self.to_stored({}, undo_log)

    def to_stored(self, value: object, undo_log: UndoLog) -> object:
        """Copy a mapping into a new `SharedDict`, normalizing its keys and values."""
        stored = (
            CopyingDict[Any, Any](undo_log, self.key.normalize, self.codec)
            if self.copies_on_read
            else SharedDict[Any, Any](undo_log, self.key.normalize, self.codec.normalize)
        )
        for key, item in _require_instance(value, Mapping, self.name).items():
            dict.__setitem__(stored, self.key.normalize(key), self.codec.normalize(item))
        return stored

    def encode_chunks(self, stored: Any) -> Iterator[object]:  # noqa: ANN401 - a dict
        """Yield the entries as lists of encoded [key, value] pairs, limited in count and size."""
        encode_key, encode_value = self.key.encode_unchecked, self.codec.encode_unchecked
        types = self.key.kind, self.codec.kind
        entries = iter(stored.items())
        while chunk := [
            [encode_key(key), encode_value(value)] for key, value in islice(entries, CHUNK_ELEMENTS)
        ]:
            size_bytes = sum(map(_estimate_bytes, zip(*chunk, strict=True), types))
            yield from [chunk] if size_bytes <= CHUNK_BYTES else ([pair] for pair in chunk)

    def add_chunk(self, stored: Any, chunk: Any) -> object:  # noqa: ANN401 - a SharedDict, and JSON
        """Decode a chunk of [key, value] pairs into the partly restored dict; return it."""
        decode_key, decode_value = self.key.decode, self.codec.decode
        return self.fill(stored, [(decode_key(key), decode_value(value)) for key, value in chunk])

    def fill(self, stored: Any, values: Any) -> object:  # noqa: ANN401 - a SharedDict, and pairs
        """Add decoded pairs to the stored dict, bypassing validation and the undo log."""
        dict.update(stored, values)
        return stored

    @property
    def is_encoding_independent(self) -> bool:
        """True if neither keys nor values need conversion when the encoding's version changes."""
        return is_encoding_independent(self.key.kind) and super().is_encoding_independent


@attrs.frozen(kw_only=True)
class ListField(Field):
    """A field that holds a list. `codec` is the codec of its elements."""

    def empty_value(self, undo_log: UndoLog) -> object:
        """Return an empty list that records its changes in `undo_log`."""
        return self.to_stored([], undo_log)

    def to_stored(self, value: object, undo_log: UndoLog) -> object:
        """Copy a list or tuple into a new `SharedList`, normalizing its elements."""
        stored = (
            CopyingList[Any](undo_log, self.codec)
            if self.copies_on_read
            else SharedList[Any](undo_log, self.codec.normalize)
        )
        list.extend(
            stored, map(self.codec.normalize, _require_instance(value, list | tuple, self.name))
        )
        return stored

    def encode_chunks(self, stored: Any) -> Iterator[object]:  # noqa: ANN401 - a list
        """Yield the elements as lists of encoded values, limited in count and size."""
        elements = iter(stored)
        while chunk := [
            self.codec.encode_unchecked(value) for value in islice(elements, CHUNK_ELEMENTS)
        ]:
            is_small = _estimate_bytes(chunk, self.codec.kind) <= CHUNK_BYTES
            yield from [chunk] if is_small else ([element] for element in chunk)

    def add_chunk(self, stored: Any, chunk: Any) -> object:  # noqa: ANN401 - a SharedList, and JSON
        """Decode a chunk of elements onto the partly restored list, and return the list."""
        return self.fill(stored, map(self.codec.decode, chunk))

    def fill(self, stored: Any, values: Any) -> object:  # noqa: ANN401 - a SharedList, and a list
        """Append decoded elements to the stored list, bypassing validation and the undo log."""
        list.extend(stored, values)
        return stored


@attrs.frozen(kw_only=True)
class SetField(ListField):
    """A field that holds a set, in insertion order. It is serialized like a list."""

    def empty_value(self, undo_log: UndoLog) -> object:
        """Return an empty set that records its changes in `undo_log`."""
        return self.to_stored(set(), undo_log)

    def to_stored(self, value: object, undo_log: UndoLog) -> object:
        """Copy a set into a new `SharedSet`, in an order that is the same on all nodes."""
        elements = SharedDict[Any, None](undo_log, self.codec.normalize, lambda _: None)
        source = _require_instance(value, set | frozenset | SharedSet, self.name)
        if not isinstance(source, SharedSet):  # a builtin set's order differs between nodes
            source = sorted(source, key=lambda element: to_bytes(self.codec.encode(element)))
        for element in source:
            dict.__setitem__(elements, self.codec.normalize(element), None)
        return SharedSet(elements)

    def fill(self, stored: Any, values: Any) -> object:  # noqa: ANN401 - a SharedSet, and a list
        """Add decoded elements to the stored set's backing dict, bypassing the undo log."""
        dict.update(stored._elements, dict.fromkeys(values))  # noqa: SLF001
        return stored


def _estimate_bytes(encoded_values: Any, value_type: Type) -> int:  # noqa: ANN401 - an iterable
    """Estimate the serialized size of values of one type, counting only strings and bytes."""
    if value_type in (int, float, bool):
        return 0
    return sum(map(len if value_type in (str, bytes) else _string_bytes, encoded_values))


def _string_bytes(plain: object) -> int:
    """Return the total length of all strings and bytes in plain data."""
    if isinstance(plain, str | bytes):
        return len(plain)
    if isinstance(plain, dict):
        plain = plain.values()
    return sum(map(_string_bytes, plain)) if isinstance(plain, Iterable) else 0


@attrs.frozen
class NestedMachine:
    """A field that holds another machine: its name, class and type variables."""

    name: str
    kind: type[Any]
    variables: Mapping[Any, Type]


def fields_of(
    machine_class: type[Any],
    machine_base: type[Any],
    type_variables: Mapping[Any, Type],
    level: int,
) -> dict[str, Field | NestedMachine]:
    """Return a machine class's fields by name, starting with those of its base classes.

    Args:
        machine_class: The class whose annotations are read.
        machine_base: The base class of all machines, by which nested machines are recognized.
        type_variables: The types that the class's type variables stand for.
        level: The command level; see `converters`.

    Raises:
        NotPlain: A field cannot be replicated. The message gives the reason.
    """
    try:
        hints = typing.get_type_hints(machine_class)
    except NameError as error:
        raise NotPlain(f"{machine_class.__name__}: {describe_unknown_type(error)}") from error
    fields: dict[str, Field | NestedMachine] = {}
    for name, hint in hints.items():
        if origin_of(hint) is ClassVar:
            continue
        if any(_is_method(base.__dict__.get(name)) for base in machine_class.__mro__):
            raise NotPlain(
                f"{machine_class.__name__}.{name}: this name is already used by a method of"
                " Machine: rename the field"
            )
        annotation = substitute_type_variables(hint, type_variables)
        default = getattr(machine_class, name, _NO_DEFAULT)
        if isinstance(default, FunctionType):  # see `replaceable_by_field`
            default = _NO_DEFAULT
        try:
            fields[name] = _create_field(name, annotation, default, machine_base, level)
        except TypeError as error:
            raise NotPlain(
                f"{machine_class.__name__}.{name}: {format_type(annotation)}: {error}"
            ) from error
    return fields


def replaceable_by_field(method: MethodT) -> MethodT:
    """Mark a method of a base class whose name a subclass may still use for a field.

    Each method that a release adds needs this, or it would break the programs with such a field.
    """
    vars(method)["is_replaceable_by_field"] = True
    return method


def _is_method(attribute: object) -> bool:
    """Return whether a class attribute is a method or property that no field may replace."""
    is_replaceable = hasattr(attribute, "is_replaceable_by_field")
    return isinstance(attribute, property | FunctionType) and not is_replaceable


def type_variables_of(annotation: Type) -> dict[Any, Type]:
    """Map type variables to types, for an alias such as `Queue[str]` or a subclass of one."""
    origin = origin_of(annotation)
    if origin is not annotation:
        return dict(zip(getattr(origin, "__parameters__", ()), get_args(annotation), strict=False))
    type_variables: dict[Any, Type] = {}
    for base in getattr(annotation, "__orig_bases__", ()):
        type_variables |= type_variables_of(base)
    return type_variables


def _create_field(
    name: str,
    annotation: Type,
    default: Any,  # noqa: ANN401 - anything
    machine_base: type[Any],
    level: int,
) -> Field | NestedMachine:
    """Create the field object for an annotation, or raise `NotPlain` if it is unsupported.

    `machine_base` is the base class of all machines, by which a nested machine is recognized.
    """
    origin, type_args = origin_of(annotation), get_args(annotation)
    if isinstance(origin, type) and issubclass(origin, machine_base):
        if default is not _NO_DEFAULT:
            raise NotPlain("a nested machine cannot have a default: remove the default")
        return NestedMachine(name, origin, type_variables_of(annotation))
    if origin not in _COLLECTION_FIELDS:
        if origin in _SUGGESTED_TYPES:
            raise NotPlain(f"a {origin.__name__} is mutable: use {_SUGGESTED_TYPES[origin]}")
        if reason := check_immutable(annotation):
            raise NotPlain(reason)
        if default is _NO_DEFAULT:
            default = _implicit_default(annotation)
        codec = codec_of(annotation, level)
        return Field(
            name=name,
            codec=codec,
            default=_normalize_default(default, codec),
            copies_on_read=may_have_mutable_part(annotation),
        )
    for type_arg in type_args:
        if reason := check_immutable(type_arg):
            raise NotPlain(f"its values must be immutable, but {reason}")
    codecs = [codec_of(type_arg, level) for type_arg in type_args] or [codec_of(Any, level)] * 2
    collection_type, field_class = _COLLECTION_FIELDS[origin]
    default = collection_type() if default is _NO_DEFAULT else copy.copy(default)
    if field_class is DictField:
        field_class = partial(DictField, key=codecs.pop(0))
    copies_on_read = may_have_mutable_part(codecs[0].kind)
    return field_class(name=name, codec=codecs[0], default=default, copies_on_read=copies_on_read)


def _normalize_default(default: object, codec: Codec) -> object:
    """Validate a field's default, and return it in the form that a snapshot would restore.

    Every log starts at an old version of the encoding. If `codec` is too old for the default, the
    current version's codec is used.
    """
    try:
        return codec.normalize(default)
    except NotPlain:
        return codec_of(codec.kind).normalize(default)


# The type of the empty default, and the field class, for each collection annotation.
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


def _implicit_default(annotation: Type) -> object:
    """Return the empty value for a field without a default; raise `NotPlain` if it has none."""
    if annotation in _TYPES_WITH_EMPTY_DEFAULT:
        return annotation()
    if annotation in (None, NoneType) or (
        is_union(annotation) and NoneType in get_args(annotation)
    ):
        return None
    if origin_of(annotation) is tuple and get_args(annotation)[-1] is Ellipsis:
        return ()
    raise NotPlain("it needs a default")


def _require_instance(value: Any, expected_type: Any, field_name: str) -> Any:  # noqa: ANN401 - any
    """Return `value` if it is an instance of `expected_type`, otherwise raise `NotPlain`."""
    if not isinstance(value, expected_type):
        raise NotPlain(f"{field_name} cannot become {value!r:.100}")
    return value
