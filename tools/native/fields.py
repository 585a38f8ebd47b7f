"""Run-time support that lets attrs work with compiled classes.

Compiled wheels contain this file as `leto.native_fields`. attrs knows nothing about a class that
mypyc has created, but `attrs.evolve` and `attrs.fields` must still work. So each class gets the
metadata of an attrs class with the same fields.
"""

import copyreg
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any  # noqa: TID251 - compiled, so an import cannot be lazy

import attrs


def field(**options: Any) -> Any:
    """Call `attrs.field`, hiding its return type: mypyc would expect the field's value."""
    return attrs.field(**options)


if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr  # mypyc evaluates this decorator at compile time
else:

    def mypyc_attr(**_options: bool) -> Callable[[type], type]:
        """Return a decorator that does nothing, for uncompiled code."""
        return lambda cls: cls


def set_docstring(cls: type, text: str) -> None:
    """Set a class's docstring."""
    cls.__doc__ = text


def register_fields(
    compiled: type, fields: Mapping[str, Any], *, is_frozen: bool, kw_only: bool
) -> None:
    """Make a compiled class's fields known to attrs, cattrs, `match`, `copy` and `pickle`."""
    template = attrs.make_class(
        compiled.__name__,
        dict(fields),
        frozen=is_frozen,
        kw_only=kw_only,
        # This class is never instantiated, and generating its methods would slow down imports.
        init=False,
        repr=False,
        eq=False,
        slots=False,
    )
    for name in ("__attrs_attrs__", "__attrs_props__"):
        setattr(compiled, name, vars(template)[name])
    # mypyc keeps only the outermost types. cattrs resolves these texts in the class's module.
    compiled.__annotations__ = {
        attribute.name: attribute.type for attribute in attrs.fields(template)
    }
    positional_names = [
        attribute.name
        for attribute in attrs.fields(template)
        if attribute.init and not attribute.kw_only
    ]
    compiled.__match_args__ = tuple(positional_names)  # type: ignore[attr-defined]  # mypy sees only `type`
    names = [attribute.name for attribute in attrs.fields(template)]
    copyreg.pickle(
        compiled, lambda instance: (_rebuild, (type(instance), _attribute_values(instance, names)))
    )


def _attribute_values(instance: object, names: list[str]) -> dict[str, Any]:
    """Return the values of those named attributes that are set."""
    return {name: getattr(instance, name) for name in names if hasattr(instance, name)}


def _rebuild(cls: type, values: Mapping[str, Any]) -> object:
    """Recreate an instance from its class and attributes, for `pickle` and `copy`."""
    # `__new__` alone is not enough: for most compiled classes it calls `__init__`.
    instance = cls(
        **{
            attribute.alias: values[attribute.name]
            for attribute in attrs.fields(cls)
            if attribute.init
        }
    )
    for name, value in values.items():
        setattr(instance, name, value)
    return instance


# Pickles that earlier releases wrote refer to this name.
_again = _rebuild
