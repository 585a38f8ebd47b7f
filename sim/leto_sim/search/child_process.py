"""Calls in a child process: under another hash seed, or for an executor whose tasks have threads.

A run needs a process to itself: a walk replaces constants, simulated hosts replace functions and
modules, and the watchdog for endless loops needs the main thread. The children are plain
subprocesses, because a Dask worker is a daemon, which `multiprocessing` allows no children. They
exit when their input ends, which includes the death of their parent.
"""

import atexit
import os
import pickle
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from subprocess import PIPE, Popen
from typing import cast

from leto_sim.search.process_pool import collect_garbage_rarely


class Child:
    """A process with this one's import path, and with further variables in its environment."""

    def __init__(self, **variables: str) -> None:
        path = os.pathsep.join(map(os.path.abspath, sys.path))
        environment = {**os.environ, "PYTHONPATH": path, **variables}
        command = [sys.executable, "-P", "-m", __name__]
        self.process = Popen(command, stdin=PIPE, stdout=PIPE, env=environment)  # noqa: S603 - this module

    def send(self, function: Callable[..., object], *arguments: object) -> None:
        """Begin a call. Call `receive` before the next one."""
        assert self.process.stdin is not None, "it is a pipe"
        with suppress(BrokenPipeError):  # `receive` notices that the child has ended
            pickle.dump((function, arguments), self.process.stdin)
            self.process.stdin.flush()

    def receive(self) -> object:
        """Return the call's result. Close a child that has ended, and raise `ChildProcessError`."""
        assert self.process.stdout is not None, "it is a pipe"
        try:
            return pickle.load(self.process.stdout)  # noqa: S301 - from our own child
        except (EOFError, pickle.UnpicklingError) as error:
            self.close()
            code = self.process.returncode
            raise ChildProcessError(f"its process has ended with code {code}") from error

    def close(self) -> None:
        """Close the pipes, and wait until the child has exited."""
        with suppress(BrokenPipeError), self.process:
            pass


_idle_children: list[Child] = []


def call_in_child[ResultT](function: Callable[..., ResultT], *arguments: object) -> ResultT:
    """Call a function in a child that does nothing else meanwhile, and that later calls reuse.

    Raises:
        ChildProcessError: The child has died, or the function has raised an exception.
    """
    try:
        child = _idle_children.pop()
    except IndexError:
        child = Child()
    child.send(function, *arguments)
    result = child.receive()
    _idle_children.append(child)
    return cast("ResultT", result)


@atexit.register
def _end_idle_children() -> None:
    while _idle_children:
        _idle_children.pop().close()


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
