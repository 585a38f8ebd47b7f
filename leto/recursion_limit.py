"""How deep a command may go into Python's stack: as deep on every node.

Responsible for one case: what has raised `RecursionError` where it was called. How deep the stack was by then
differs with what the node was doing, so another node may have done the same without an error.
"""

import sys
from collections.abc import Callable
from typing import TypeVar

ResultT = TypeVar("ResultT")


def call_with_full_stack(do: Callable[[], ResultT]) -> ResultT:
    """Do something with the stack that a new thread would have.

    That is more than any node has left when a command comes. So what went through on one of them goes through
    here, and what fails here has failed on all.
    """
    frame, depth = sys._getframe(), 0  # noqa: SLF001 - there is no other way to count them
    while (outer := frame.f_back) is not None:
        frame, depth = outer, depth + 1
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(depth + limit)
    try:
        return do()
    finally:
        sys.setrecursionlimit(limit)
