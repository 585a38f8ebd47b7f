"""The derivation of a schema from a machine's annotations.

pydantic serializes everything inside a model by its own rules, so such types are described
separately. If two definitions would have the same name, the later one gets a prime: `Order'`.

Invariants:
    1. Every machine has a schema. A type that this module does not know is a scalar.
    2. A default factory of the program is never called, because it may have side effects.
"""

import dataclasses
import sys
import typing
from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, Flag
from inspect import Parameter
from itertools import islice
from types import NoneType
from typing import Annotated, Any, Final, Literal, get_args

import attrs

from leto.replicated.calls import CommandEntry
from leto.replicated.changes import FrozenView, UndoLog
from leto.replicated.codec import SCALARS, NotPlain, Type, origin_of
from leto.replicated.collection_types import (
    CollectionType,
    DictType,
    StoredType,
    collection_names,
    wrapped_collections,
)
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.fields import Field
from leto.replicated.machine import Machine, machine_type_variables, walk_fields
from leto.replicated.pydantic_support import PRIVATE, is_pydantic_model, without_marks
from leto.replicated.schema.model import (
    ANY,
    AS_TUPLE,
    BARE,
    CONVERTS,
    FIELDS,
    KEEPS,
    NONE,
    Definition,
    Kind,
    Member,
    Schema,
    Shape,
    command_key,
    format_shape,
    subclasses_key,
)
from leto.replicated.tagged import find_class, first_spelling, is_union
from leto.replicated.type_hints import (
    read_annotations,
    substitute_type_variables,
    variables_of,
    wrapped_type,
)
from leto.replicated.values import codec_of

_DEFAULT_BYTES_MAX: Final = 4_096
_REQUIRED: Final = Parameter.empty
_COMPUTED: Final = sentinel("_COMPUTED")  # a default that is not a constant


def describe_machine(machine: Machine, commands: Mapping[str, CommandEntry]) -> Schema:
    """Return the schema of a machine, whose `commands` are given by name."""
    definitions: dict[str, Definition] = {}
    describer, results = _Describer(definitions), {}
    fields = [
        Member(
            path,
            describer.stored_shape(field.stored_type),
            value=_default_chunk(field),
            detail=" ".join(
                collection_names(field.stored_type) + wrapped_collections(field.stored_type)
            ),
        )
        for path, _, field in walk_fields(machine)
    ]
    definitions[FIELDS] = Definition(Kind.FIELDS, tuple(fields))
    for name, command in commands.items():
        signature, variables = command.signature, machine_type_variables(command.owner)
        parameters = []
        for parameter, annotation in signature.by_name.items():
            default = signature.defaults.get(parameter, _REQUIRED)
            member = describer.member(
                parameter, substitute_type_variables(annotation, variables), default
            )
            parameters.append(attrs.evolve(member, passing=signature.passing_of(parameter)))
        definitions[command_key(name)] = Definition(Kind.COMMAND, tuple(parameters))
        results[name] = describer.shape(substitute_type_variables(signature.result, variables))
    version = max((command.since for command in commands.values()), default=1)
    return Schema(version, definitions, results)


def _default_chunk(field: Field) -> tuple[object, ...]:
    """Return a tuple with the plain data of a field's default, which is empty if that is large."""
    chunks = field.stored_type.encode_chunks(field.initial_value(UndoLog()), FrozenView())
    encoded = [to_bytes(chunk) for chunk, _ in islice(chunks, 2)] or [b"[]"]
    is_small = len(encoded) == 1 and len(encoded[0]) <= _DEFAULT_BYTES_MAX
    return (without_marks(from_bytes(encoded[0]), (PRIVATE,)),) if is_small else ()


class _Describer:
    """The builder of shapes, which adds the definitions that they refer to."""

    def __init__(self, definitions: dict[str, Definition], *, is_in_model: bool = False) -> None:
        self._definitions = definitions
        self._is_in_model = is_in_model
        self._in_model: _Describer = (
            self if is_in_model else _Describer(definitions, is_in_model=True)
        )
        self._names: dict[object, str] = {}
        self._open_aliases: list[Type] = []

    def stored_shape(self, stored_type: StoredType) -> Shape:
        if not isinstance(stored_type, CollectionType):
            return self.shape(stored_type.codec.kind)
        element = self.stored_shape(stored_type.element)
        if isinstance(stored_type, DictType):
            return "dict", self.stored_shape(stored_type.key), element
        return "list", element

    def shape(self, annotation: Type) -> Shape:
        origin, arguments = origin_of(annotation), get_args(annotation)
        if wrapped_type(annotation) is not None:
            return self._wrapper(annotation)
        if is_union(annotation):
            return self._union(annotation)
        if origin is Literal:
            if all(type(value) in SCALARS for value in arguments):
                return "literal", *sorted(arguments, key=repr)
            return self.shape(type(arguments[0]))
        if annotation in (None, NoneType):
            return NONE
        if isinstance(origin, type) and origin not in (Any, object):
            return self._class(annotation)
        return ("scalar", "JSON") if self._is_in_model else ANY

    def _wrapper(self, annotation: Type) -> Shape:
        if origin_of(annotation) in (Annotated, Final, typing.Required, typing.NotRequired):
            return self.shape(get_args(annotation)[0])
        if annotation in self._open_aliases:
            return "scalar", annotation.__name__
        self._open_aliases.append(annotation)
        # Stored schemas have JSON for a quoted name in a model, as in pydantic's `JsonValue`.
        shape = self.shape(wrapped_type(annotation, keeps_quotes=self._is_in_model))
        self._open_aliases.pop()
        return shape

    def _class(self, annotation: Type) -> Shape:
        cls = origin_of(annotation)
        if getattr(cls, "__pydantic_root_model__", False):
            return self._in_model.root_model(cls)
        if (kind := _kind_of(cls)) is not None:
            return self._define_class(annotation, kind)
        if issubclass(cls, Collection) and not issubclass(cls, str | bytes):
            return self._collection(cls, get_args(annotation))
        base = next((base for base in (bool, str, int, float, bytes) if issubclass(cls, base)), cls)
        has_other_encoding = self._is_in_model and base.__name__ in ("bytes", "timedelta")
        return "scalar", f"{base.__name__} of pydantic" if has_other_encoding else base.__name__

    def root_model(self, cls: Type) -> Shape:
        if cls in self._open_aliases:
            return "scalar", cls.__name__
        self._open_aliases.append(cls)
        shape = self.shape(cls.model_fields["root"].annotation)
        self._open_aliases.pop()
        return shape

    def _collection(self, cls: type, arguments: tuple[Type, ...]) -> Shape:
        if cls is tuple and arguments and arguments[-1] is not ...:
            return "tuple", *map(self.shape, arguments)
        first, second, *_ = *arguments, Any, Any
        if issubclass(cls, Mapping):
            kind = "object" if self._is_in_model else "dict"
            return kind, self.shape(first), self.shape(int if cls is Counter else second)
        if cls in (tuple, Sequence) and not self._is_in_model:
            return "list", self.shape(first), AS_TUPLE
        return "deque" if cls is deque and not self._is_in_model else "list", self.shape(first)

    def _union(self, union: Type) -> Shape:
        members: dict[str, Member] = {}
        for annotation in get_args(union if self._is_in_model else first_spelling(union)):
            shape = self.shape(annotation)
            name = _unused_name(format_shape(shape), members)
            members[name] = Member(name, shape, detail=BARE if annotation in list(SCALARS) else "")
        kind = Kind.UNTAGGED_UNION if self._is_in_model else Kind.UNION
        definition = Definition(kind, tuple(members.values()))
        name = self._names.setdefault(
            definition, _unused_name(" | ".join(members), self._definitions)
        )
        self._definitions[name] = definition
        return "ref", name

    def _define_class(self, annotation: Type, kind: Kind) -> Shape:
        cls, arguments = origin_of(annotation), tuple(map(self.shape, get_args(annotation)))
        if (cls, arguments) not in self._names:
            suffix = f"[{', '.join(map(format_shape, arguments))}]" if arguments else ""
            name = self._names[cls, arguments] = _unused_name(
                cls.__name__ + suffix, self._definitions
            )
            self._definitions[name] = Definition(kind, ())  # reserves the name
            tag = "" if self._is_in_model or arguments else f"{cls.__module__}:{cls.__qualname__}"
            self._definitions[name] = Definition(
                kind,
                self._members(annotation, kind),
                tag,
                _extra_of(cls) if kind is Kind.MODEL else "",
            )
            if kind in (Kind.RECORD, Kind.MODEL) and not self._is_in_model:
                self._define_subclasses(cls, name)
        return "ref", self._names[cls, arguments]

    def _define_subclasses(self, cls: type, name: str) -> None:
        shapes = dict.fromkeys(map(self.shape, _importable_subclasses(cls)))
        if members := tuple(Member(shape[1], shape) for shape in shapes if shape[0] == "ref"):
            self._definitions[subclasses_key(name)] = Definition(Kind.SUBCLASSES, members)

    def _members(self, annotation: Type, kind: Kind) -> tuple[Member, ...]:
        cls = origin_of(annotation)
        if issubclass(cls, Enum):
            return tuple(self._enum_members(cls))
        if kind is Kind.MODEL:
            return tuple(
                self._in_model.member(
                    name,
                    field.annotation,
                    _REQUIRED
                    if field.is_required()
                    else _default(field.default, field.default_factory),
                )
                for name, field in cls.model_fields.items()
            )
        hints, variables = {}, variables_of(annotation)
        with suppress(NameError):  # a subclass that is never stored may have any annotations
            hints = read_annotations(cls)
        if attrs.has(cls):
            hints = {field.name: field.type or Any for field in attrs.fields(cls)} | hints
        return tuple(
            self.member(name, substitute_type_variables(hints.get(name, Any), variables), default)
            for name, default in _defaults_of(cls).items()
        )

    def _enum_members(self, cls: type[Enum]) -> Iterator[Member]:
        is_by_value = issubclass(cls, Flag) or all(type(member.value) in SCALARS for member in cls)
        for name, member in cls.__members__.items():
            if is_by_value or self._is_in_model:
                yield Member(name, value=self._encode(member.value, Any))
            else:
                yield Member(name, value=(member.name,), detail=_as_text(member.value))

    def member(self, name: str, annotation: Type, default: object) -> Member:
        shape = self.shape(annotation)
        if default is _REQUIRED or default is _COMPUTED:
            return Member(name, shape, is_required=default is _REQUIRED)
        value = self._encode(default, annotation)
        return Member(name, shape, value=value, detail="" if value else _as_text(default))

    def _encode(self, value: object, annotation: Type) -> tuple[object, ...]:
        """Return a tuple with a value's plain data, which is empty if there is none."""
        try:
            if self._is_in_model:
                return (sys.modules["pydantic_core"].to_jsonable_python(value, by_alias=False),)
            return (from_bytes(to_bytes(codec_of(annotation).encode(value))),)
        except Exception:  # noqa: BLE001 - a default need not have the annotated type
            return ()


def _kind_of(cls: Type) -> Kind | None:
    if issubclass(cls, Enum):
        return Kind.FLAG if issubclass(cls, Flag) else Kind.ENUM
    if is_pydantic_model(cls):
        return Kind.MODEL
    if attrs.has(cls) or dataclasses.is_dataclass(cls) or hasattr(cls, "__required_keys__"):
        return Kind.RECORD
    return Kind.NAMED_TUPLE if issubclass(cls, tuple) and hasattr(cls, "_fields") else None


def _extra_of(model: Type) -> str:
    """Return whether a model may convert fields that it lacks, or else whether it keeps them."""
    decorators = model.__pydantic_decorators__
    validators = [*decorators.model_validators.values(), *decorators.root_validators.values()]
    if any(validator.info.mode != "after" for validator in validators) or any(
        hasattr(field.validation_alias, "choices") for field in model.model_fields.values()
    ):
        return CONVERTS
    return KEEPS if model.model_config.get("extra") == "allow" else ""


def _defaults_of(cls: Type) -> dict[str, object]:
    """Return the default of each field of a record, or `_REQUIRED` or `_COMPUTED`."""
    if attrs.has(cls):
        return {
            field.name: _default(field.default, getattr(field.default, "factory", None))
            if field.init
            else _COMPUTED
            for field in attrs.fields(cls)
        }
    if dataclasses.is_dataclass(cls):
        return {
            field.name: _default(field.default, field.default_factory) if field.init else _COMPUTED
            for field in dataclasses.fields(cls)
        }
    if hasattr(cls, "_fields"):
        return {name: cls._field_defaults.get(name, _REQUIRED) for name in cls._fields}
    return {
        name: _REQUIRED if name in cls.__required_keys__ else _COMPUTED
        for name in cls.__annotations__
    }


def _default(value: object, factory: Type) -> object:
    if callable(factory):
        return factory() if origin_of(factory) in (list, dict, tuple) else _COMPUTED
    return _REQUIRED if value is attrs.NOTHING or value is dataclasses.MISSING else value


def _importable_subclasses(cls: Type) -> Iterator[type]:
    """Yield the subclasses that a tag can name, in an order that imports do not change."""
    for subclass in sorted(cls.__subclasses__(), key=lambda subclass: subclass.__module__):
        with suppress(NotPlain):
            if find_class(subclass.__module__, subclass.__qualname__) is subclass:
                yield subclass
        yield from _importable_subclasses(subclass)


def _as_text(value: object) -> str:
    """Describe a value in the same way in every process, which `repr` may not do."""
    try:
        return repr(codec_of(Any).encode(value))
    except NotPlain:
        return type(value).__name__


def _unused_name(name: str, used: Collection[str]) -> str:
    while name in used:
        name += "'"
    return name
