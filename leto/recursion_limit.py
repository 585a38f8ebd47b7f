"""A recursion limit for commands that is the same on every node.

Whether a command raises `RecursionError` depends on how deep the stack already was, which differs
between nodes. Retrying such a command with the full limit makes the outcome deterministic.
"""

import sys
from collections.abc import Callable


def call_with_full_stack[ResultT](function: Callable[[], ResultT]) -> ResultT:
    """Call `function` with the whole recursion limit available, as if the stack were empty.

    That is more than any node has left when it applies a command. So a call that succeeded on any
    node succeeds here, and a call that fails here has failed on all nodes.
    """
    frame, depth = sys._getframe(), 0  # noqa: SLF001 - there is no other way to get the depth
    while (outer := frame.f_back) is not None:
        frame, depth = outer, depth + 1
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(depth + limit)
    try:
        return function()
    finally:
        sys.setrecursionlimit(limit)
