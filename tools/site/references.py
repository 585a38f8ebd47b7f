"""Find the definitions and private names that an entry of the API reference mentions."""

import re
from collections.abc import Iterator
from typing import Final

import griffe

Definition = griffe.Object | griffe.Alias

_PACKAGES: Final = ("leto.", "leto_sim.", "leto_adapters.")
_QUOTED_NAME: Final = re.compile(r"`(\w+)`")
_PRIVATE_NAME: Final = re.compile(r"(?<![\w*>])_[A-Za-z]\w*")


def resolve(definition: Definition) -> griffe.Object:
    """Follow imports to the place where `definition` is defined."""
    return definition.final_target if definition.is_alias else definition


def mentioned_definitions(definition: griffe.Object) -> Iterator[griffe.Object]:
    """Yield Leto's module-level definitions that a signature or a docstring mentions."""
    paths = [
        part.canonical_path
        for expression in _expressions_of(definition)
        for part in expression.iterate(flat=True)
        if isinstance(part, griffe.ExprName)
    ]
    if definition.docstring:
        quoted_names = _QUOTED_NAME.findall(definition.docstring.value)
        paths += [f"{definition.module.path}.{name}" for name in quoted_names]
    for path in paths:
        if not path.startswith(_PACKAGES):
            continue
        try:
            target = resolve(definition.modules_collection[path])
        except (KeyError, griffe.AliasResolutionError):  # an ordinary word, or another library's
            continue
        if not target.is_module and target.parent.is_module and not _is_type_variable(target):
            yield target


def private_names(definition: griffe.Object) -> list[str]:
    """Return the private names in the signature and the docstring of `definition`."""
    bases = definition.bases if definition.is_class else ()
    texts = [*map(str, (*bases, *_expressions_of(definition)))]
    if definition.docstring:
        texts.append(definition.docstring.value)
    return _PRIVATE_NAME.findall(" ".join(texts))


def _expressions_of(definition: griffe.Object) -> list[griffe.Expr]:
    """Return the annotations of `definition`, its defaults, and its value if it is no field."""
    expressions = []
    if definition.is_function:
        expressions.append(definition.returns)
        for parameter in definition.parameters:
            expressions += (parameter.annotation, parameter.default)
    elif definition.is_attribute:
        expressions.append(definition.annotation)
        if definition.parent.is_module:
            expressions.append(definition.value)
    return [expression for expression in expressions if isinstance(expression, griffe.Expr)]


def _is_type_variable(definition: griffe.Object) -> bool:
    return definition.is_attribute and str(definition.value).startswith(("TypeVar(", "ParamSpec("))
