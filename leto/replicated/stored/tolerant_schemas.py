"""A validator for data that a pydantic model rejects, which goes on after each failed check.

It is a copy of the top of the model's core schema: the validators of the whole model, the model
itself, and its fields. So validators still convert old data, and hooks still set private
attributes. The model's own node is replaced, because pydantic would use its ordinary validator.
"""

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from leto.replicated.codec import Convert, Type
from leto.replicated.stored.rejections import overrule, overrule_hook

# ruff: noqa: ANN401, BLE001 - validators take, return and raise anything

CoreSchema: TypeAlias = dict[str, Any]


class TolerantValidator:
    """The validator of one class. `decode_field` gets the name and data of a rejected field."""

    def __init__(self, cls: Type, decode_field: Callable[[str, Any], object]) -> None:
        core = sys.modules["pydantic_core"]
        self._class = cls
        self._decode_field = decode_field
        self._builders = core.core_schema
        self._definitions: dict[str, CoreSchema] = {}
        self._config = {"populate_by_name": True, "validate_by_name": True}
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
                schema["fields"] = {
                    name: field | {"schema": self._rewrite_field(name, field["schema"])}
                    for name, field in schema["fields"].items()
                }
        return schema

    def _rewrite_field(self, name: str, schema: CoreSchema) -> Any:
        if schema["type"] == "default":  # it has an effect only as the outermost node
            return schema | {"schema": self._rewrite_field(name, schema["schema"])}
        validate = partial(self._validate_field, name)
        return self._builders.no_info_wrap_validator_function(validate, schema)

    def _validate_field(self, name: str, data: object, validate: Convert) -> object:
        try:
            return validate(data)
        except Exception as error:
            overrule(self._class, error)
        return self._decode_field(name, data)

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
