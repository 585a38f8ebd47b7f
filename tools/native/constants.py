"""Constants of modules, declared for mypyc.

Responsible for one translation of source text: what a module binds once, in capitals, is
`Final`. mypyc keeps that at a known place; everything else it looks up by name, each time.
"""

import ast
import re
from collections import Counter
from collections.abc import Mapping
from typing import Final

_CONSTANT: Final = re.compile(r"_?[A-Z][A-Z0-9_]+")  # one letter is a type variable


def declare_constants(source: str) -> str:
    """The module with its constants declared to be such."""
    module = ast.parse(source)
    bound = Counter(
        node.id
        for node in ast.walk(module)
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    )
    constants = {name for name, times in bound.items() if times == 1 and _CONSTANT.fullmatch(name)}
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
    """What a statement without a type binds to names, one or several, as source text."""
    match node:
        case ast.Assign(targets=[ast.Name(id=name)], value=value):
            return {name: ast.unparse(value)}
        case ast.Assign(targets=[ast.Tuple(elts=names)], value=ast.Tuple(elts=values)):
            return dict(zip(map(ast.unparse, names), map(ast.unparse, values), strict=True))
        case _:
            return {}
