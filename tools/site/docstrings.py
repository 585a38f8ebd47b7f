"""Griffe extensions that prepare Leto's docstrings and classes for the API reference."""

import inspect
import re
import textwrap
from typing import Final

import griffe

# Markdown needs an empty line before a list, and would show an indented list as code.
_INDENTED_LIST: Final = re.compile(r":\n( {4}(?:-|1\.) .*(?:\n {4}.*)*)")


class PrepareDocstrings(griffe.Extension):
    """Fix the layout of lists, and give attrs classes the constructor that they get at run time."""

    def on_instance(self, *, obj: griffe.Object, **_: object) -> None:
        """Turn an indented list after a colon into a Markdown list."""
        if obj.docstring:
            obj.docstring.value = _INDENTED_LIST.sub(
                lambda match: f":\n\n{textwrap.dedent(match[1])}", obj.docstring.value
            )

    def on_module_members(self, *, mod: griffe.Module, **_: object) -> None:
        """Drop the paragraphs of a package's docstring that describe its private modules."""
        if mod.docstring and mod.is_init_module:
            own_modules = {f"`{path.stem}`" for path in mod.filepath.parent.iterdir()}
            summary, *paragraphs = mod.docstring.value.split("\n\n")
            kept = [
                text
                for text in paragraphs
                if not any(name in text for name in own_modules) and "reading order" not in text
            ]
            mod.docstring.value = "\n\n".join([summary, *kept])

    def on_class_members(self, *, cls: griffe.Class, **_: object) -> None:
        """Add `__init__` to an attrs class, so that its page shows the fields and defaults."""
        is_attrs = any(str(decorator.value).startswith("attrs.") for decorator in cls.decorators)
        if not is_attrs or "__init__" in cls.members or not cls.parent.is_module:
            return
        signature = inspect.signature(griffe.dynamic_import(cls.path))
        parameters = [_convert_parameter(parameter) for parameter in signature.parameters.values()]
        constructor = griffe.Function("__init__", parameters=griffe.Parameters(*parameters))
        cls.set_member("__init__", constructor)


class ShowComputedNames(griffe.Extension):
    """Show the value of a constant that is a computed tuple of names, instead of its formula."""

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_: object) -> None:
        """Replace `tuple(... for ...)` with the resulting strings."""
        if attr.parent.is_module and str(attr.value).startswith("tuple("):
            value = griffe.dynamic_import(attr.path)
            if all(isinstance(item, str) for item in value):
                attr.value = repr(value)


def _convert_parameter(parameter: inspect.Parameter) -> griffe.Parameter:
    """Return a parameter with its default; a long or computed default becomes `...`."""
    default = None if parameter.default is parameter.empty else repr(parameter.default)
    if default and (default == "NOTHING" or "(" in default.removesuffix("()") or "<" in default):
        default = "..."
    kind = griffe.ParameterKind[parameter.kind.name.lower()]
    return griffe.Parameter(parameter.name, kind=kind, default=default)
