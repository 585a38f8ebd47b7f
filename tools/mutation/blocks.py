"""Blocks: the runs of statements in a function that execute together.

A block is named after its function and the text of its first line, and not after a line number.
So most of an index stays valid when the source changes.
"""

import ast
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from tools.mutation.later_imports import HITS


class Block(NamedTuple):
    """The name of a block."""

    file: str
    function: str
    first_line: str
    occurrence: int


class SourceFile:
    """A file's blocks, and a syntax tree in which they record that they have run."""

    def __init__(self, file, number_of):
        source = Path(file).read_text(encoding="utf-8")
        self.tree = ast.parse(source)
        self.block_at = {}  # by line number
        self._file = file
        self._lines = source.split("\n")
        self._number_of = number_of
        self._occurrences = Counter()
        self._visit(self.tree, "", is_in_function=False)

    def _visit(self, node, scope, *, is_in_function):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            scope = f"{scope}.{node.name}"
            is_in_function = not isinstance(node, ast.ClassDef)
        children = [
            child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr)
        ]
        for field in ("body", "orelse", "finalbody") if is_in_function else ():
            if statements := getattr(node, field, None):
                setattr(node, field, list(self._with_marks(statements, scope)))
        for child in children:  # inner blocks come later, and so take their lines from outer ones
            self._visit(child, scope, is_in_function=is_in_function)

    def _with_marks(self, statements, scope):
        block = None
        for statement in statements:
            is_docstring = isinstance(statement, ast.Expr) and isinstance(
                statement.value, ast.Constant
            )
            if block is None and not is_docstring:
                text = self._lines[statement.lineno - 1].strip()
                self._occurrences[scope, text] += 1
                block = Block(self._file, scope, text, self._occurrences[scope, text])
                [mark] = ast.parse(f"{HITS}[{self._number_of(block)}] = {ord('1')}").body
                yield ast.increment_lineno(mark, statement.lineno - 1)
            self.block_at |= dict.fromkeys(range(statement.lineno, statement.end_lineno + 1), block)
            yield statement
            if hasattr(statement, "body") or isinstance(statement, ast.Match):
                block = None  # it may have returned
