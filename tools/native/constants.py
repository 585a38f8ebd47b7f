"""A source transformation that declares module constants `Final` for mypyc.

mypyc accesses a `Final` name directly, but looks up any other global in the module's dictionary on
every use. A constant is an upper-case name that the module assigns exactly once.
"""

import ast
import re
from collections import Counter
from collections.abc import Mapping
from typing import Final

_CONSTANT: Final = re.compile(r"_?[A-Z][A-Z0-9_]+")  # a single letter is a type variable


def declare_constants(source: str) -> str:
    """Return a module's source code with its constants annotated as `Final`."""
    module = ast.parse(source)
    assignment_counts = Counter(
        node.id
        for node in ast.walk(module)
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    )
    constants = {
        name
        for name, count in assignment_counts.items()
        if count == 1 and _CONSTANT.fullmatch(name)
    }
    body: list[ast.stmt] = []
    for node in module.body:
        bindings = _bindings(node)
        if bindings and constants.issuperset(bindings):
            text = "".join(f"{name}: typing.Final = {value}\n" for name, value in bindings.items())
            body += ast.parse(f"import typing\n{text}").body
        else:
            body.append(node)
    return ast.unparse(ast.Module(body, type_ignores=[])) + "\n"


def _bindings(node: ast.stmt) -> Mapping[str, str]:
    """Return the source code of the value that an unannotated assignment gives to each name."""
    match node:
        case ast.Assign(targets=[ast.Name(id=name)], value=value):
            return {name: ast.unparse(value)}
        case ast.Assign(targets=[ast.Tuple(elts=names)], value=ast.Tuple(elts=values)):
            return dict(zip(map(ast.unparse, names), map(ast.unparse, values), strict=True))
        case _:
            return {}
