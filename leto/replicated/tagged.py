"""Values of which the annotation does not say enough: unions, subclasses, `Any`.

Responsible for what is written beside them, so that each is read as what it was:

    a union     the value, if JSON has it; else {number of its type in the union: the value}
    a class     its fields by name; an instance of a subclass as {"module:name": its fields}
    Any         the value, if JSON has it; else {"module:name": the value}, or {"tuple": ...} and {"dict": ...}
"""

import sys
from collections.abc import Callable
from dataclasses import is_dataclass
from types import NoneType, UnionType
from typing import Any, Final, Union, get_args

import attrs
from cattrs import Converter

from leto.replicated.codec import (
    SCALARS,
    Codec,
    Convert,
    NotPlain,
    Structure,
    Type,
    format_type,
    origin_of,
)

_TUPLE, _DICT = "tuple", "dict"
_UNTAGGED_TYPES: Final = {*SCALARS, bytes}


def register_tagged(
    converter: Converter, earlier: Converter, codec_of: Callable[[Type], Codec]
) -> None:
    """Have a converter write tags; it reads unions without one as the `earlier` one does."""

    def write_any(value: Any) -> Any:  # noqa: ANN401 - anything
        kind = type(value)
        if kind in _UNTAGGED_TYPES:
            return codec_of(kind).encode(value)
        if isinstance(value, list):
            return [write_any(one) for one in value]
        if kind is tuple:
            return {_TUPLE: [write_any(one) for one in value]}
        if isinstance(value, dict):
            return {_DICT: [[write_any(key), write_any(one)] for key, one in value.items()]}
        if kind is object:
            raise NotPlain("it has no content")
        return {f"{kind.__module__}:{kind.__qualname__}": codec_of(kind).encode(value)}

    def read_any(plain: Any, _: Type = Any) -> Any:  # noqa: ANN401 - anything
        if isinstance(plain, list):
            return [read_any(one) for one in plain]
        if not isinstance(plain, dict):
            return plain
        ((tag, content),) = plain.items()
        if tag == _TUPLE:
            return tuple(map(read_any, content))
        if tag == _DICT:
            return {read_any(key): read_any(one) for key, one in content}
        return codec_of(find_class(*tag.split(":"))).decode(content)

    def write_class(kind: Type) -> Convert:
        origin = origin_of(kind)
        write = (
            _write_model
            if is_pydantic_model(origin)
            else converter.gen_unstructure_attrs_fromdict(kind)
        )

        def write_it(value: Any) -> Any:  # noqa: ANN401 - of that class, it is hoped
            if type(value) is origin:
                return write(value)
            if not isinstance(value, origin):
                raise NotPlain(f"{value!r:.100} is not of type {format_type(kind)}")
            return write_any(value)

        return write_it

    def read_class(kind: Type) -> Structure:
        origin = origin_of(kind)
        read = (
            _read_model
            if is_pydantic_model(origin)
            else converter.gen_structure_attrs_fromdict(kind)
        )

        def read_it(plain: Any, _: Type) -> Any:  # noqa: ANN401 - of that class
            is_tagged = isinstance(plain, dict) and len(plain) == 1 and ":" in next(iter(plain))
            return read_any(plain) if is_tagged else read(plain, kind)

        return read_it

    def write_union(kind: Type) -> Convert:
        kinds = get_args(kind)

        def write_it(value: Any) -> Any:  # noqa: ANN401 - of one of them, it is hoped
            if type(value) in kinds and type(value) in SCALARS:
                return codec_of(type(value)).encode(value)
            for number, one in enumerate(kinds):
                try:
                    return {str(number): codec_of(one).encode(value)}
                except NotPlain:
                    continue
            raise NotPlain(f"{value!r:.100} is not of type {format_type(kind)}")

        return write_it

    def read_union(kind: Type) -> Structure:
        kinds = get_args(kind)

        def read_it(plain: Any, _: Type) -> Any:  # noqa: ANN401 - of one of them
            if type(plain) in kinds and type(plain) in SCALARS:
                return plain
            if isinstance(plain, dict) and len(plain) == 1 and next(iter(plain)).isdecimal():
                ((number, content),) = plain.items()
                return codec_of(kinds[int(number)]).decode(content)
            rest = [one for one in kinds if one is not NoneType]
            return (
                codec_of(rest[0]).decode(plain)
                if len(rest) == 1
                else earlier.structure(plain, kind)
            )

        return read_it

    for concerns, write, read in (
        (_has_fields, write_class, read_class),
        (is_union, write_union, read_union),
    ):
        converter.register_unstructure_hook_factory(concerns, write)
        converter.register_structure_hook_factory(concerns, read)
    converter.register_structure_hook_func(_is_list_of_any, lambda plain, _: read_any(plain))
    converter.register_structure_hook_func(
        _is_tuple_of_any, lambda plain, _: tuple(map(read_any, plain))
    )
    converter.register_unstructure_hook_func(_is_any, write_any)
    converter.register_structure_hook_func(_is_any, read_any)


def find_class(module: str, name: str) -> type[Any]:
    """The class of that name, which the program has imported.

    Raises:
        NotPlain: there is none.
    """
    found: object = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    if not isinstance(found, type):
        raise NotPlain(
            f"the class {name} is not at the top of the module {module}: define it there"
        )
    return found


def is_pydantic_model(kind: Type) -> bool:
    """Whether it is a model of pydantic, which Leto does not import."""
    return hasattr(kind, "model_validate") and hasattr(kind, "model_dump")


def _write_model(value: Any) -> Any:  # noqa: ANN401 - a model
    return value.model_dump(mode="json")


def _read_model(plain: Any, kind: Type) -> Any:  # noqa: ANN401 - a model
    return kind.model_validate(plain)


def _has_fields(kind: Type) -> bool:
    origin = origin_of(kind)
    return isinstance(origin, type) and (
        attrs.has(origin) or is_dataclass(origin) or is_pydantic_model(origin)
    )


def is_union(kind: Type) -> bool:
    """Whether it is `A | B`, or `Optional[A]`."""
    return origin_of(kind) in (Union, UnionType)


def _is_any(kind: Type) -> bool:
    return kind is Any or kind is object


def _is_list_of_any(kind: Type) -> bool:
    return origin_of(kind) is list and get_args(kind) in ((), (Any,))


def _is_tuple_of_any(kind: Type) -> bool:
    return origin_of(kind) is tuple and get_args(kind) in ((), (Any, ...))
