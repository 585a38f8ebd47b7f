"""Replacement of the code of imported functions, which saves each mutant seconds of imports.

Whatever a function has computed during the import keeps its value.
"""

import ast
import gc
from collections import defaultdict
from pathlib import Path
from types import CodeType, FunctionType


class LiveFunctions:
    """All functions that exist now, by file. Create this before anything calls `gc.freeze`."""

    def __init__(self):
        self._by_path = defaultdict(list)
        for each in gc.get_objects():
            if type(each) is FunctionType:
                self._by_path[each.__code__.co_filename].append(each)

    def replace(self, file, tree):
        """Give the functions of a file the code in `tree`, whose lines have the same numbers.

        Return the code of the whole module.
        """
        path = str(Path(file).resolve())
        _keep_closures(tree, self._by_path[path])
        codes = defaultdict(list)
        pending = [compile(ast.fix_missing_locations(tree), path, "exec", dont_inherit=True)]
        for code in pending:
            codes[code.co_qualname, code.co_firstlineno].append(code)
            pending += [constant for constant in code.co_consts if type(constant) is CodeType]
        for function in self._by_path[path]:
            match codes[function.__code__.co_qualname, function.__code__.co_firstlineno]:
                case [code]:  # two lambdas in one line cannot be told apart
                    function.__code__ = code
        return pending[0]


def _keep_closures(tree, functions):
    """Mention each free variable, because a function cannot lose one when its use is deleted."""
    names = {
        (f.__code__.co_name, f.__code__.co_firstlineno): f.__code__.co_freevars for f in functions
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            first_line = [*node.decorator_list, node][0].lineno
            for name in names.get((node.name, first_line), ()):
                node.body += ast.parse(f"if False: {name}").body
