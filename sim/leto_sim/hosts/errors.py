"""The errors with which a simulated world ends a run."""

import os
from typing import TypeAlias

ErrorTypes: TypeAlias = type[BaseException] | tuple[type[BaseException], ...]


class OutsideTheWorld(Exception):
    """A simulated program attempted an operation that the simulation cannot make deterministic."""


class TookTooLong(AssertionError):
    """The test did not end within its limit of simulated time."""


class Deadlock(TookTooLong):
    """Threads wait for each other in a cycle, so none of them can ever continue."""


class NotLinearizable(AssertionError):
    """No sequential order of the recorded operations explains their results."""


class Stuck(AssertionError):
    """A thread blocks on something that is not simulated, or computes without ever waiting."""


class SimulatorError(Exception):
    """The simulator itself has failed, so the run has no verdict. `__cause__` has the reason."""


class SimulationWarning(UserWarning):
    """A test has passed, but for a reason that makes the result less trustworthy."""


class Killed(SystemExit):
    """The exception that unwinds a thread after the run. asyncio never swallows a `SystemExit`."""


def os_error(error_number: int) -> OSError:
    """Return the exception that Python raises for an `errno` value."""
    return OSError(error_number, os.strerror(error_number))
