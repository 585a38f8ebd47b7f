"""What attrs knows of classes that were compiled.

A part of compiled wheels only, as `leto.native_fields`: of a class that mypyc has made attrs knows
nothing, but `attrs.evolve` and `attrs.fields` are to work. So a twin with the same fields tells it.
"""

import copyreg
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import attrs


def field(**options: Any) -> Any:
    """What attrs makes of it. To mypyc `attrs.field` claims to return the field's value."""
    return attrs.field(**options)


if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr  # whose calls mypyc reads, and leaves out
else:

    def mypyc_attr(**_options: bool) -> Callable[[type], type]:
        """The same where nothing is compiled."""
        return lambda plain: plain


def describe(described: type, text: str) -> None:
    """Give a class its docstring."""
    described.__doc__ = text


def answer_for(
    compiled: type, fields: Mapping[str, Any], *, is_frozen: bool, kw_only: bool
) -> None:
    """Let attrs, patterns, `copy` and `pickle` find the fields of the class."""
    twin = attrs.make_class(
        compiled.__name__,
        dict(fields),
        frozen=is_frozen,
        kw_only=kw_only,
        # Nobody makes one of these, and to write all that would take most of the time.
        init=False,
        repr=False,
        eq=False,
        slots=False,
    )
    for name in ("__attrs_attrs__", "__attrs_props__"):
        setattr(compiled, name, vars(twin)[name])
    places = [one.name for one in attrs.fields(twin) if one.init and not one.kw_only]
    compiled.__match_args__ = tuple(places)  # type: ignore[attr-defined]  # as of any class
    names = [one.name for one in attrs.fields(twin)]
    copyreg.pickle(compiled, lambda one: (_again, (type(one), _held(one, names))))


def _held(one: object, names: list[str]) -> dict[str, Any]:
    return {name: getattr(one, name) for name in names if hasattr(one, name)}


def _again(kind: type, held: Mapping[str, Any]) -> object:
    # `__new__` would do for a class as Python has them, but calls `__init__` in most of these.
    one = kind(**{one.alias: held[one.name] for one in attrs.fields(kind) if one.init})
    for name, value in held.items():
        setattr(one, name, value)
    return one
