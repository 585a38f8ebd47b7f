"""The stored values of a string enum, or of another subclass of a scalar, that it would not keep.

Below `UNWRAPPED_TYPES_LEVEL`, such a class behind a wrapper checks nothing, so any string or number
may have been stored. That value stays what it is. A command can store it again, but no other one.
"""

from enum import Enum
from typing import Any, Final

from cattrs import Converter

from leto.replicated.body_scope import is_body_running
from leto.replicated.codec import Type

_UNCHECKED_VALUES: Final[set[tuple[type, object]]] = set()  # those that this process has decoded


def register_stored_scalar(converter: Converter, cls: Type, base: Type) -> None:
    """Register the hooks for a subclass of `base`, which is str, int, float or bytes."""

    def encode(value: Any) -> object:  # noqa: ANN401 - any value
        if isinstance(value, Enum):
            return value.value
        return base(value) if isinstance(value, cls) else value

    def decode(plain: object, _: Type) -> object:
        may_keep = type(plain) is base and (
            (cls, plain) in _UNCHECKED_VALUES or not is_body_running()
        )
        try:
            value = cls(plain)
            if not may_keep or value == plain or repr(encode(value)) == repr(plain):  # as for NaN
                return value
        except Exception:
            if not may_keep:
                raise
        _UNCHECKED_VALUES.add((cls, plain))
        return plain

    converter.register_unstructure_hook(cls, encode)
    converter.register_structure_hook(cls, decode)
