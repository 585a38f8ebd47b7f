"""Find the private names that an entry of the API reference mentions."""

import re
from typing import Final

import griffe

Definition = griffe.Object | griffe.Alias

_PRIVATE_NAME: Final = re.compile(r"(?<![\w*>])_[A-Za-z]\w*")


def resolve(definition: Definition) -> griffe.Object:
    """Follow imports to the place where `definition` is defined."""
    return definition.final_target if definition.is_alias else definition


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
