"""The decoding of a stored dataclass or attrs instance, whose logged fields win."""

import dataclasses
from collections.abc import Callable
from contextlib import suppress
from functools import cache, cached_property
from typing import Any, Final

import attrs
from cattrs import Converter
from cattrs.errors import StructureHandlerNotFoundError
from cattrs.gen import override

from leto.replicated.codec import DecodeHook, NotPlain, Type, origin_of
from leto.replicated.direct_copies import has_generated_init, stored_parameters
from leto.replicated.encoding import to_bytes
from leto.replicated.stored.rejections import overrule, overrule_change, overrule_hook
from leto.replicated.stored.structure import copy_fields, field_names, is_unchanged
from leto.replicated.type_hints import read_annotations, substitute_type_variables, variables_of

# ruff: noqa: ANN401 - records and plain data

_ABSENT: Final = sentinel("_ABSENT")
_CACHED_HASH: Final = "_attrs_cached_hash"


def may_change_fields(cls: Type) -> bool:
    """Return whether a record's constructor does more than to validate and store its arguments."""
    return bool(field_names(cls)) and not stored_parameters(cls)


def field_types(annotation: Type) -> dict[str, Type]:
    """Return the type of each field of a record, or None for a field that has no type."""
    cls, variables = origin_of(annotation), variables_of(annotation)
    hints = read_annotations(cls, include_extras=True)
    return {
        field.name: substitute_type_variables(hints.get(field.name, field.type), variables)
        for field in _declared_fields(cls)
    }


def make_record_decoder(converter: Converter, annotation: Type, read: DecodeHook) -> DecodeHook:
    """Return the hook for a class's stored instances. `read` leaves them to the constructor."""
    cls = origin_of(annotation)
    has_validators = attrs.has(cls) and any(field.validator for field in attrs.fields(cls))
    if not has_validators and not may_change_fields(cls):
        return read
    types = field_types(annotation)
    has_own_format = any(
        type(option) is type(override())
        for hint in types.values()
        for option in getattr(hint, "__metadata__", ())
    )
    if has_own_format or cls.__new__ is not object.__new__:
        return read
    return _RecordDecoder(converter, cls, types).decode


class _RecordDecoder:
    def __init__(self, converter: Converter, cls: Type, types: dict[str, Type]) -> None:
        self._converter = converter
        self._class = cls
        self._types = types

    @cached_property
    def _hooks(self) -> dict[str, DecodeHook]:
        """The hook of each parameter. They are looked up late, because a type may be recursive."""
        hooks: dict[str, DecodeHook] = {}
        for name in _parameters_of(self._class):
            hooks[name] = lambda plain, _: plain  # for the field's converter, as in cattrs
            if self._types[name] is not None:
                with suppress(StructureHandlerNotFoundError):
                    hooks[name] = self._converter.get_structure_hook(self._types[name])
        return hooks

    def decode(self, plain: Any, _: Type) -> object:
        def is_logged(name: str, value: object) -> bool:
            with suppress(Exception):  # the constructor may have produced anything
                encoded = self._converter.unstructure(value, self._types[name])
                return to_bytes(encoded) == to_bytes(plain[name])
            return False

        if type(plain) is not dict:
            raise NotPlain(f"{plain!r:.100} is not of type {self._class.__name__}")
        parts = {
            name: hook(plain[name], self._types[name])
            for name, hook in self._hooks.items()
            if name in plain
        }
        return restore_record(self._class, parts, is_logged)


def restore_record(
    cls: Type, parts: dict[str, Any], is_logged: Callable[[str, object], bool]
) -> object:
    """Return an instance with these fields, and with what else its constructor manages to set.

    A field keeps the constructor's value only if `is_logged` says that this is another form of the
    logged one, as if a converter makes a `Counter` of a dict.
    """
    record, logged = object.__new__(cls), copy_fields(parts)  # a hook may change a list in place
    arguments = {alias: parts[name] for name, alias in _parameters_of(cls).items() if name in parts}
    try:
        cls.__init__(record, **arguments)
    except Exception as error:  # noqa: BLE001 - a validator may raise anything
        overrule(cls, error)
        _finish_construction(record, parts, error)
    for name, part in logged.items():
        value = getattr(record, name, _ABSENT)
        if not is_unchanged(value, part) and not is_logged(name, value):
            overrule_change(cls, name)
            object.__setattr__(record, name, part)
    return record


def _finish_construction(record: Any, parts: dict[str, Any], error: Exception) -> None:
    """Do what a constructor would have done after the check that has raised `error`."""
    cls = record.__class__
    for field in _declared_fields(cls):
        # The class of a dataclass has its defaults, so `hasattr` does not tell what was assigned.
        if getattr(record, field.name, field.default) is field.default:
            value = parts[field.name] if field.name in parts else _default_of(field, record)
            if value is not _ABSENT:
                object.__setattr__(record, field.name, value)
            elif field.init:
                raise error
    if _CACHED_HASH in getattr(getattr(cls.__hash__, "__code__", None), "co_names", ()):
        object.__setattr__(record, _CACHED_HASH, None)
    if not has_generated_init(cls) and not hasattr(cls, "__pydantic_validator__"):
        overrule_hook(cls, error)
    elif hook := getattr(cls, "__attrs_post_init__", None) or getattr(cls, "__post_init__", None):
        try:
            hook(record)
        except Exception as hook_error:  # noqa: BLE001 - as above
            overrule_hook(cls, hook_error)


def _default_of(field: Any, record: object) -> object:
    default = field.default
    if hasattr(default, "takes_self"):  # an `attrs.Factory`
        return default.factory(record) if default.takes_self else default.factory()
    if callable(factory := getattr(field, "default_factory", None)):
        return factory()
    return _ABSENT if default is attrs.NOTHING or default is dataclasses.MISSING else default


def _declared_fields(cls: Type) -> Any:
    return attrs.fields(cls) if attrs.has(cls) else dataclasses.fields(cls)


@cache
def _parameters_of(cls: Type) -> dict[str, str]:
    """Return the constructor's parameter for each field that has one."""
    fields = _declared_fields(cls)
    return {field.name: getattr(field, "alias", field.name) for field in fields if field.init}
