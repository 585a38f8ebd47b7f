"""A validator for data that a pydantic model rejects, which goes on after each failed check.

It is a copy of the top of the model's core schema: the validators of the whole model, the model
itself, and its fields. So validators still convert old data, and hooks still set private
attributes. The model's own node is replaced, because pydantic would use its ordinary validator.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

from leto.replicated.codec import Convert, Type, origin_of
from leto.replicated.stored.rejections import overrule, overrule_hook
from leto.replicated.stored.structure import copy_fields

# ruff: noqa: ANN401, BLE001 - validators take, return and raise anything

CoreSchema: TypeAlias = dict[str, Any]

_LIMITS: Final = frozenset(
    (
        *("gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places"),
        *("min_length", "max_length", "pattern", "now_op", "tz_constraint"),
    )
)
_INNER_SCHEMAS: Final = (
    "schema",
    "items_schema",
    "keys_schema",
    "values_schema",
    "choices",
    "steps",
)


class TolerantValidator:
    """The validator of one class. `decode_field` gets the name and data of a rejected field."""

    def __init__(self, cls: Type, decode_field: Callable[[str, Any], object]) -> None:
        core = sys.modules["pydantic_core"]
        self._class = cls
        self._decode_field = decode_field
        self._unchecked_fields: dict[str, Any] = {}
        self._core = core
        self._builders = core.core_schema
        self._definitions: dict[str, CoreSchema] = {}
        self._config: dict[str, Any] = {"populate_by_name": True, "validate_by_name": True}
        schema = self._rewrite(cls.__pydantic_core_schema__)
        self.validate = partial(
            core.SchemaValidator(schema, self._config).validate_python, strict=False
        )

    def _rewrite(self, original: CoreSchema) -> Any:
        schema = {key: part for key, part in original.items() if key != "ref"}
        match schema["type"]:
            case "definitions":
                self._definitions |= {each["ref"]: each for each in schema["definitions"]}
                schema["schema"] = self._rewrite(schema["schema"])
            case "definition-ref":
                return self._rewrite(self._definitions[schema["schema_ref"]])
            case "function-before" | "function-wrap" | "function-after" as kind:
                function = partial(self._run_validator, kind, schema["function"]["function"])
                schema["function"] = schema["function"] | {"function": function}
                schema["schema"] = self._rewrite(schema["schema"])
            case "model":
                self._config = schema.get("config", {}) | self._config
                is_root, inner = schema.get("root_model"), schema["schema"]
                inner = self._rewrite_field("root", inner) if is_root else self._rewrite(inner)
                return self._builders.no_info_after_validator_function(self._instantiate, inner)
            case "model-fields":
                if self._config.get("extra_fields_behavior") == "forbid":
                    schema["extra_behavior"] = "ignore"  # an earlier version has allowed them
                schema["fields"] = {
                    name: field | {"schema": self._rewrite_field(name, field["schema"])}
                    for name, field in schema["fields"].items()
                }
        return schema

    def _rewrite_field(self, name: str, schema: CoreSchema) -> Any:
        if schema["type"] == "default":  # it has an effect only as the outermost node
            return schema | {"schema": self._rewrite_field(name, schema["schema"])}
        validate = partial(self._validate_field, name, schema)
        return self._builders.no_info_wrap_validator_function(validate, schema)

    def _validate_field(
        self, name: str, schema: CoreSchema, data: object, validate: Convert
    ) -> object:
        try:
            return validate(copy_fields(data))
        except Exception as error:
            overrule(self._class, error)
        with suppress(Exception):  # the validators may have to reverse a serializer
            value = self._unchecked_field(name, schema).validate_python(
                copy_fields(data), strict=False
            )
            if self._has_annotated_class(name, value):
                return value
        return self._decode_field(name, data)

    def _unchecked_field(self, name: str, schema: CoreSchema) -> Any:
        """Return a validator that converts a field's data, but does not check the result."""
        if name not in self._unchecked_fields:
            whole = self._builders.definitions_schema(
                _without_checks(schema), list(self._definitions.values())
            )
            self._unchecked_fields[name] = self._core.SchemaValidator(whole, self._config)
        return self._unchecked_fields[name]

    def _has_annotated_class(self, name: str, value: object) -> bool:
        """Return False if a function that has raised was the one to build the field's type."""
        cls = origin_of(self._class.model_fields[name].annotation)
        is_custom = (
            hasattr(cls, "__get_pydantic_core_schema__") and cls.__module__ != "pydantic.types"
        )
        return not is_custom or isinstance(value, cls)

    def _run_validator(self, kind: str, function: Any, value: object, *arguments: Any) -> object:
        try:
            return function(value, *arguments)
        except Exception as error:
            (overrule if kind == "function-before" else overrule_hook)(self._class, error)
        return arguments[0](value) if kind == "function-wrap" else value

    def _instantiate(self, validated: Any) -> object:
        cls, model = self._class, object.__new__(self._class)
        is_root = cls.__pydantic_root_model__
        fields, extra, names = ({"root": validated}, None, {"root"}) if is_root else validated
        object.__setattr__(model, "__dict__", fields)
        object.__setattr__(model, "__pydantic_fields_set__", names)
        if not is_root:
            object.__setattr__(model, "__pydantic_extra__", extra)
            object.__setattr__(model, "__pydantic_private__", None)
        try:
            model.model_post_init(None)  # this first initializes the declared private attributes
        except Exception as error:
            overrule_hook(cls, error)
        return model


def _without_checks(schema: Any) -> Any:
    """Return a field's schema without limits, and with after validators that cannot fail."""
    if isinstance(schema, list | tuple):
        return type(schema)(map(_without_checks, schema))
    if not isinstance(schema, dict) or "ref" in schema or "cls" in schema:
        return schema  # an inner record is restored by its own rules
    result = {
        key: _without_checks(part) if key in _INNER_SCHEMAS else part
        for key, part in schema.items()
        if key not in _LIMITS
    }
    if result["type"] == "function-after" and not isinstance(result["function"]["function"], type):
        function = partial(_keep_if_rejected, result["function"]["function"])
        result["function"] = result["function"] | {"function": function}
    return result


def _keep_if_rejected(function: Any, value: object, *arguments: object) -> object:
    with suppress(Exception):
        return function(value, *arguments)
    return value
