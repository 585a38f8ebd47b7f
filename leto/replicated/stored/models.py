"""The decoding of a stored pydantic model, whose logged fields win.

The model validates the data as usual, which also converts the data of other versions. Each field
that would then not be serialized as it was logged is decoded again by its *bare type*: its
annotation without constraints and validators. Data that does not fit that type stays converted.
"""

import json
import marshal
import sys
from contextlib import suppress
from functools import cache, partial
from typing import Annotated, Any, Final, Literal, Union, get_args

from leto.replicated.codec import NotPlain, Type, origin_of
from leto.replicated.converters import TEXT_TYPES_BY_NAME
from leto.replicated.encoding import to_bytes
from leto.replicated.pydantic_support import (
    RENAMED,
    dump_model,
    is_pydantic_model,
    restore_marks,
    validate_model,
    without_marks,
)
from leto.replicated.stored.records import field_types, restore_record
from leto.replicated.stored.rejections import (
    collect_rejections,
    is_explained_within,
    overrule,
    overrule_change,
    overrule_hook,
)
from leto.replicated.stored.structure import (
    copy_fields,
    field_names,
    is_record_class,
)
from leto.replicated.stored.tolerant_schemas import TolerantValidator
from leto.replicated.tagged import is_union
from leto.replicated.type_hints import (
    read_annotations,
    wrapped_type,
)

# ruff: noqa: ANN401 - models and plain data

# The keys of a core schema that can make a validated value differ from its data.
_CONVERTING_KEYS: Final = frozenset(
    ("function", "choices", "post_init", "custom_init", "strip_whitespace", "to_lower", "to_upper")
)
_FORMAT_OPTIONS: Final = ("ser_", "val_", "url_", "use_enum_values", "arbitrary_types_allowed")
_CONSTRAINED_TIMES: Final = {
    **dict.fromkeys(("FutureDate", "PastDate"), "date"),
    **dict.fromkeys(
        ("FutureDatetime", "PastDatetime", "AwareDatetime", "NaiveDatetime"), "datetime"
    ),
}


def restore_model(plain: Any, cls: Type) -> object:
    """Return the model that was logged as `plain`."""
    logged, may_convert, is_rejected = without_marks(plain), may_convert_data(cls), False
    try:
        # A validator may change its input in place.
        model = validate_model(_copy_plain(logged) if may_convert else logged, cls)
    except Exception as error:  # noqa: BLE001 - a validator may raise anything
        (overrule_hook if cls.__pydantic_custom_init__ else overrule)(cls, error)
        model = _tolerant_validator(cls).validate(_copy_plain(logged))
        is_rejected = True
    if is_rejected or (may_convert and not _has_same_json(model, logged)):
        _restore_fields(model, plain, is_rejected=is_rejected)
    if logged is not plain:
        restore_marks(model, plain)
    return model


def _copy_plain(plain: Any) -> Any:
    """Copy a model's data. For plain data, `marshal` is several times as fast as a loop."""
    try:
        return marshal.loads(marshal.dumps(plain))  # noqa: S302 - it reads what it has just written
    except ValueError:  # a validator of an outer model has put objects into it
        return copy_fields(plain)


def _has_same_json(model: Any, logged: object) -> bool:
    """Return whether a model certainly has its logged fields. This is the shortcut for restarts."""
    try:
        dumped = model.__pydantic_serializer__.to_json(model, round_trip=True, warnings=False)
        return bool(dumped == sys.modules["pydantic_core"].to_json(logged))
    except ValueError:
        return False


@cache
def may_convert_data(cls: Type) -> bool:
    """Return whether a model that accepts the data of an instance may give it other fields."""
    if not cls.__pydantic_complete__:
        return True
    nodes = [cls.__pydantic_core_schema__]
    for node in nodes:  # grows meanwhile
        if isinstance(node, list | tuple):
            nodes += node
        elif isinstance(node, dict):
            if any(node[key] for key in node if str(key).removeprefix("str_") in _CONVERTING_KEYS):
                return True
            nodes += node.values()
    return False


@cache
def _tolerant_validator(cls: Type) -> TolerantValidator:
    return TolerantValidator(cls, lambda name, data: _bare_field(cls, name).decode(data))


def _restore_fields(model: Any, plain: Any, *, is_rejected: bool) -> None:
    """Undo what validators have done to the logged fields."""
    cls = model.__class__
    plain = {"root": plain} if cls.__pydantic_root_model__ else plain
    logged, dumped = without_marks(plain), _dump(model)
    if _is_same(dumped, logged) or type(logged) is not dict or type(dumped) is not dict:
        return
    for name, field in cls.model_fields.items():
        key = name if name in logged else field.serialization_alias
        is_logged = key in logged and name not in plain.get(RENAMED, ())
        if not is_logged or (key in dumped and _is_same(dumped[key], logged[key])):
            continue
        validated = vars(model)[name]
        try:
            bare = _bare_field(cls, name)
            vars(model)[name] = value = bare.decode_exactly(plain[key])
        except TypeError, ValueError:
            continue
        if _dump(model).get(key, logged[key]) not in (logged[key], bare.encode(value)):
            # The field has a serializer, and only its validator can reverse that.
            vars(model)[name] = validated
            if is_rejected and validated == value:
                raise NotPlain(f"{cls.__name__}.{name} rejects what its serializer has stored")
        elif not is_explained_within(field.annotation):
            overrule_change(cls, name)


def _dump(model: Any) -> Any:
    """Return a model's plain data, or no fields if its serializers cannot take their values."""
    with suppress(ValueError):
        dumped = dump_model(model, warnings=False)
        return {"root": dumped} if model.__pydantic_root_model__ else dumped
    return {}


def _is_same(first: object, second: object) -> bool:
    return to_bytes(first) == to_bytes(second)  # `==` ignores the order of a dict


# --- bare types ---


class _BareField:
    """The codec of a field's bare type, with the formats of the model class `owner`."""

    def __init__(self, annotation: Type, owner: Type) -> None:
        options = owner.model_config
        config = {name: options[name] for name in options if name.startswith(_FORMAT_OPTIONS)}
        # An adapter takes no configuration for a `TypedDict`, but it does for a list of them.
        bare = list.__class_getitem__(_bare_type(annotation, owner, ()))
        self._adapter = sys.modules["pydantic"].TypeAdapter(bare, config=config)

    def encode(self, value: object) -> object:
        return self._adapter.dump_python([value], mode="json", round_trip=True, warnings=False)[0]

    def decode(self, data: object) -> object:
        return self._adapter.validate_python([data])[0]

    def decode_exactly(self, plain: object) -> object:
        """Decode data that has this very type, unlike "5" for an `int`, or raise `ValueError`."""
        try:
            return self._adapter.validate_json(json.dumps([plain]), strict=True)[0]
        except ValueError:  # some types do not accept their own JSON in strict mode
            if _is_same(self.encode(value := self.decode(plain)), without_marks(plain)):
                return value
            raise


@cache
def _bare_field(cls: Type, name: str) -> _BareField:
    return _BareField(cls.model_fields[name].annotation, cls)


@cache
def _bare_dataclass_fields(annotation: Type, owner: Type) -> dict[str, _BareField]:
    return {name: _BareField(hint, owner) for name, hint in field_types(annotation).items()}


def _bare_type(annotation: Type, owner: Type, enclosing: tuple[Type, ...]) -> Type:
    """Return an annotation without its constraints. `enclosing` ends a recursive type."""
    origin, arguments = origin_of(annotation), get_args(annotation)
    if annotation in enclosing or origin is Literal:
        return annotation
    bare = partial(_bare_type, owner=owner, enclosing=(*enclosing, annotation))
    if (inner := wrapped_type(annotation)) is not None:
        return bare(inner)
    if is_union(annotation) or is_record_class(origin):
        return _bare_union(arguments if is_union(annotation) else (annotation,), owner, bare)
    return _bare_class(annotation, bare)


def _bare_union(members: tuple[Type, ...], owner: Type, bare: Any) -> Type:
    members = tuple(get_args(each)[0] if origin_of(each) is Annotated else each for each in members)
    records = [each for each in members if is_record_class(origin_of(each))]
    restore = sys.modules["pydantic"].BeforeValidator(
        lambda data: _restore_one_of(records, owner, data)
    )
    alternatives = [Annotated[Any, restore] if each in records else bare(each) for each in members]
    return Union[tuple(alternatives)]  # noqa: UP007 - the members are known only now


def _bare_class(annotation: Type, bare: Any) -> Type:
    cls, arguments = origin_of(annotation), get_args(annotation)
    if hasattr(cls, "__required_keys__"):
        hints = {name: bare(hint) for name, hint in read_annotations(cls).items()}
        return sys.modules["typing_extensions"].TypedDict(cls.__name__, hints, total=False)
    if hasattr(cls, "_make") and (hints := read_annotations(cls)):
        to_named_tuple = sys.modules["pydantic"].AfterValidator(cls._make)
        return Annotated[tuple.__class_getitem__(tuple(map(bare, hints.values()))), to_named_tuple]
    if getattr(cls, "__module__", "") == "pydantic.types" and cls.__name__ in _CONSTRAINED_TIMES:
        return TEXT_TYPES_BY_NAME[_CONSTRAINED_TIMES[cls.__name__]]
    return cls[tuple(map(bare, arguments))] if arguments else annotation


def _restore_one_of(records: list[Type], owner: Type, data: Any) -> object:
    """Restore the member of a union that fits best, because pydantic's data does not name it."""

    def count_misfits(annotation: Type) -> tuple[int, int]:
        keys = set(without_marks(data)) if type(data) is dict else {"root"}
        with collect_rejections() as rejections, suppress(ValueError):
            _restore_inner(annotation, owner, data)
            return len(keys ^ _keys_of(origin_of(annotation), keys)), len(rejections)
        return sys.maxsize, 0

    best = min(records, key=count_misfits) if len(records) > 1 else records[0]
    return _restore_inner(best, owner, data)


def _keys_of(cls: Type, logged: set[str]) -> set[str]:
    """Return a class's keys in plain data. Before pydantic 2.11, they were aliases."""
    if not is_pydantic_model(cls):
        return set(field_names(cls))
    aliases = {name: field.serialization_alias for name, field in cls.model_fields.items()}
    return {alias if alias in logged else name for name, alias in aliases.items()}


def _restore_inner(annotation: Type, owner: Type, data: Any) -> object:
    cls = origin_of(annotation)
    if isinstance(data, cls):  # a validator of the outer model has built it
        return data
    try:
        if is_pydantic_model(cls):
            return restore_model(data, cls)
        fields = _bare_dataclass_fields(annotation, owner)
        parts = {name: fields[name].decode(part) for name, part in data.items() if name in fields}
        texts = {name: repr(part) for name, part in parts.items()}
        return restore_record(cls, parts, lambda name, value: repr(value) == texts[name])
    except (TypeError, AttributeError) as error:
        raise ValueError(str(error)) from error  # only this lets a union try its next member
