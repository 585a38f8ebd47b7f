"""Calls in a child process, for executors that run their tasks in threads, as Dask's workers do.

A run needs a process to itself: a walk replaces constants, simulated hosts replace functions and
modules, and the watchdog for endless loops needs the main thread. The children are plain
subprocesses, because a Dask worker is a daemon, which `multiprocessing` allows no children. They
are reused, and exit when their input ends, which includes the death of their parent.
"""

import atexit
import os
import pickle
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from subprocess import PIPE, Popen
from typing import TypeVar

from leto_sim.search.process_pool import collect_garbage_rarely

ResultT = TypeVar("ResultT")

_idle_children: list[Popen[bytes]] = []


def call_in_child(function: Callable[..., ResultT], *arguments: object) -> ResultT:
    """Call a function in a child process that does nothing else meanwhile, and return its result.

    Raises:
        ChildProcessError: The child has died, or the function has raised an exception.
    """
    try:
        child = _idle_children.pop()
    except IndexError:
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        command = [sys.executable, "-P", "-m", __name__]
        child = Popen(command, stdin=PIPE, stdout=PIPE, env=environment)  # noqa: S603 - this module
    assert child.stdin is not None, "it is a pipe"
    assert child.stdout is not None, "it is a pipe"
    try:
        pickle.dump((function, arguments), child.stdin)
        child.stdin.flush()
        result: ResultT = pickle.load(child.stdout)  # noqa: S301 - from our own child
    except (OSError, EOFError, pickle.UnpicklingError) as error:
        _end(child)
        raise ChildProcessError(f"its process has ended with code {child.returncode}") from error
    _idle_children.append(child)
    return result


def _end(child: Popen[bytes]) -> None:
    """Close a child's pipes, and wait until it has exited."""
    with suppress(BrokenPipeError), child:
        pass


@atexit.register
def _end_idle_children() -> None:
    while _idle_children:
        _end(_idle_children.pop())


def _serve_calls() -> None:
    """Be the child: answer the calls on standard input. What they print goes to standard error."""
    collect_garbage_rarely()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with suppress(EOFError, BrokenPipeError), os.fdopen(os.dup(1), "wb") as results:
        os.dup2(2, 1)
        while True:
            function, arguments = pickle.load(sys.stdin.buffer)  # noqa: S301 - from our own parent
            pickle.dump(function(*arguments), results)
            results.flush()


if __name__ == "__main__":
    _serve_calls()
