"""The private attributes of pydantic's models that are stored, because nothing could restore them.

Most private attributes start with the same value in each copy of a model. They are not stored, and
a model that has another value is refused; see `hidden_parts`. But a random token differs in each
copy, so it must be stored. No declaration shows that, and `model_post_init` may draw the token. So
a process learns the names from the first value that would lose one, or from data that has one.

All copies agree for a while if the default is `date.today`, or if a simulation stops the clock. So
a number or a time from a `default_factory` is always stored. A text is not, because it may be a
secret from the environment.

Invariants:
    1. Hosts need not agree on these attributes, because each draws its own for a field's default
       and for older data. So digests, schemas and the fingerprints of calls leave them out.
"""

import sys
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime
from functools import cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from leto.replicated.model_parts import decode_time, encode_time

# ruff: noqa: ANN401 - any model, and attributes of any type

_STORED_NAMES: Final = WeakKeyDictionary[type, set[str]]()
_NUMBERS_AND_TIMES: Final = (int, float, date, datetime)


def begin_storing(model_class: type, name: str) -> bool:
    """Store an attribute from now on. Return False if it is stored already."""
    names = _STORED_NAMES.setdefault(model_class, set())
    is_new = name not in names
    names.add(name)
    return is_new


def encode_attribute(value: Any) -> str | None:
    """Return a value as text, or None if it is no data, such as a lock or a connection."""
    if type(value) is datetime:
        return encode_time(value)  # pydantic would drop its zone
    adapter = _adapter_of(value.__class__)
    with suppress(ValueError):
        return None if adapter is None else str(adapter.dump_json(value), "utf-8")
    return None


def decode_attribute(text: str, default: Any) -> object:
    """Decode a value with the type of its default, or return that if a deploy has changed it."""
    with suppress(ValueError):
        if type(default) is datetime:
            return decode_time(text, datetime)
        if (adapter := _adapter_of(default.__class__)) is not None:
            return adapter.validate_json(text)
    return default


def encode_attributes(model: Any) -> dict[str, str]:
    """Return the stored attributes of a model, each as text."""
    if not (private := model.__pydantic_private__):
        return {}
    names = _STORED_NAMES.get(model.__class__, ())
    texts = {
        name: encode_attribute(value)
        for name, value in private.items()
        if name in names or (type(value) in _NUMBERS_AND_TIMES and _has_factory(model, name))
    }
    return {name: text for name, text in texts.items() if text is not None}


def _has_factory(model: Any, name: str) -> bool:
    return getattr(model.__private_attributes__.get(name), "default_factory", None) is not None


def restore_attributes(model: Any, texts: Mapping[str, str]) -> None:
    """Give a model that has just been read the attributes from `encode_attributes`."""
    private = model.__pydantic_private__ or {}
    for name, text in texts.items():
        if name in private:
            begin_storing(model.__class__, name)
            private[name] = decode_attribute(text, private[name])


@cache
def _adapter_of(cls: Any) -> Any:
    """Return pydantic's serializer for a class, or None if it has none."""
    pydantic = sys.modules["pydantic"]
    options = {"ser_json_bytes": "base64", "val_json_bytes": "base64"}
    try:
        return pydantic.TypeAdapter(cls, config=options if cls is bytes else None)
    except pydantic.PydanticUserError:
        return None
