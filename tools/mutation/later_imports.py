"""Replacement of the code of modules that are imported later, here or in a child process.

Many tests of the adapters start real nodes. Each new interpreter runs a copy of this file as its
`sitecustomize`, and then loads the replaced modules from the directory of that copy. The record of
the blocks that have run is a file there too, which all these processes map into their memory.
"""

import builtins
import marshal
import mmap
import os
from importlib.machinery import SourceFileLoader
from types import CodeType

# This file avoids pathlib and the like, because some tests check which modules a program imports.
# ruff: noqa: PTH118, PTH120, PTH123
HITS = "__hits__"
"""The built-in array in which a block that runs sets its byte to the digit 1."""


def prepare(directory: str, codes: dict[str, CodeType], block_count: int, marker: str) -> None:
    """Make this process and its children use `codes`, which are given by the paths of their files.

    Args:
        directory: An empty directory that outlives these processes.
        codes: The compiled modules.
        block_count: The size of the array `HITS`.
        marker: The name of the built-in function that mutated code calls.
    """
    with open(__file__, "rb") as this_file:
        files = {
            "sitecustomize.py": this_file.read(),
            "hits": b"0" * block_count,
            "codes": marshal.dumps(
                (marker, {path: marshal.dumps(code) for path, code in codes.items()})
            ),
        }
    for name, content in files.items():
        with open(os.path.join(directory, name), "wb") as file:
            file.write(content)
    os.environ["PYTHONPATH"] = os.pathsep.join(
        filter(None, [directory, os.environ.get("PYTHONPATH")])
    )
    _install(directory)


def _install(directory: str) -> None:
    with open(os.path.join(directory, "codes"), "rb") as file:
        marker, codes = marshal.load(file)  # noqa: S302 - written by `prepare`
    with open(os.path.join(directory, "hits"), "r+b") as file:
        setattr(builtins, HITS, mmap.mmap(file.fileno(), 0))
    setattr(builtins, marker, lambda value: value)
    get_original_code = SourceFileLoader.get_code

    def get_code(loader: SourceFileLoader, name: str) -> CodeType | None:
        if loader.path in codes:
            return marshal.loads(codes[loader.path])  # noqa: S302 - as above
        return get_original_code(loader, name)

    SourceFileLoader.get_code = get_code


if __name__ == "sitecustomize":
    _install(os.path.dirname(__file__))
