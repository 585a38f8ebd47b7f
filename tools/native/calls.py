"""A source transformation that rewrites calls of built-ins into the forms that mypyc inlines.

The sources use the forms that are fastest in plain Python. Compiled, these are several times as
slow as their equivalents:

    isinstance(value, A | B)        isinstance(value, A) or isinstance(value, B)
    isinstance(value, SOME_TYPES)   the same, for a constant that is a tuple of classes
    any(map(test, items))           any(test(item) for item in items); also `all` and `sum`
"""

import ast
import builtins
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Final, TypeAlias

_REDUCERS: Final = frozenset({"all", "any", "sum"})

TypeTuples: TypeAlias = Mapping[str, list[str]]
"""The names of the classes in each constant like `STRING_TYPES = (bytes, PagedString)`."""


def find_type_tuples(sources: Iterable[str]) -> TypeTuples:
    """Return the constants of these modules that are named `*_TYPES`, and are tuples of names."""
    tuples: dict[str, list[str]] = {}
    for source in sources:
        for node in ast.parse(source).body if "_TYPES" in source else ():
            match node:
                case ast.AnnAssign(target=ast.Name(id=name), value=ast.Tuple(elts=members)) if (
                    name.endswith("_TYPES") and all(isinstance(each, ast.Name) for each in members)
                ):
                    tuples[name] = list(map(ast.unparse, members))
    return tuples


def inline_builtin_calls(source: str, shared_tuples: TypeTuples) -> str:
    """Return a module's source code with its calls rewritten.

    `shared_tuples` has the constants that the module may import.
    """
    module = ast.parse(source)
    known_names = {*vars(builtins)}
    for node in module.body:
        if isinstance(node, ast.ClassDef):
            known_names.add(node.name)
        elif isinstance(node, ast.ImportFrom):
            known_names.update(alias.asname or alias.name for alias in node.names)
    imported_tuples = {name: shared_tuples[name] for name in known_names & shared_tuples.keys()}
    usable_tuples = {
        name: classes
        for name, classes in {**imported_tuples, **find_type_tuples([source])}.items()
        if known_names.issuperset(classes)
    }
    return ast.unparse(_CallRewriter(usable_tuples).visit(module)) + "\n"


class _CallRewriter(ast.NodeTransformer):
    """The visitor that rewrites the calls of one module."""

    def __init__(self, type_tuples: TypeTuples) -> None:
        self._type_tuples = type_tuples
        self._variable_numbers = count()  # in a generator, mypyc gives each name a single type

    def visit_Call(self, node: ast.Call) -> ast.expr:
        """Return the faster form of a call, or else the call itself."""
        self.generic_visit(node)
        match node:
            case ast.Call(func=ast.Name(id="isinstance"), args=[ast.Name(id=value), classes]):
                tests = [f"isinstance({value}, {name})" for name in self._class_names(classes)]
                return ast.parse(" or ".join(tests), mode="eval").body
            case ast.Call(
                func=ast.Name(id=reducer),
                args=[ast.Call(func=ast.Name(id="map"), args=[ast.Name(id=function), items])],
                keywords=[],
            ) if reducer in _REDUCERS:
                item = f"_item_{next(self._variable_numbers)}"
                loop = f"{reducer}({function}({item}) for {item} in ({ast.unparse(items)}))"
                return ast.parse(loop, mode="eval").body
        return node

    def _class_names(self, classes: ast.expr) -> list[str]:
        """Return the source code of each alternative in the second argument of `isinstance`."""
        match classes:
            case ast.BinOp(left=left, op=ast.BitOr(), right=right):
                return self._class_names(left) + self._class_names(right)
            case ast.Constant(value=None):
                return ["type(None)"]
        text = ast.unparse(classes)
        return self._type_tuples.get(text, [text])
