"""The rules that decide whether an error in a program fails the test.

1. A failed assertion that no code handles always fails the test, wherever it is raised.
2. An injected disk error excuses only the exit that it has caused.
3. A crash (see `world.crashes`) that a task, callback or handler leaves unhandled fails the test.
   One in a finalizer does not, because Python also finalizes objects whose constructor has failed.
4. Any other unhandled error causes only a notice.
"""

import errno
import os
import pickle
import struct
import zlib
from collections.abc import Iterator
from enum import Enum
from typing import Final

from leto.raft.types import Micros
from leto_sim.world.time import SECOND

_SHUTDOWN_US: Final = 10 * SECOND  # how long a program may take to stop after a disk error
_DISK_ERROR_TEXTS: Final = (
    os.strerror(errno.EIO),
    os.strerror(errno.ENOSPC),
    "disk I/O error",  # SQLite's words for these two
    "disk is full",
)
BUG_TYPES: Final = (
    ArithmeticError,
    AttributeError,
    EOFError,
    LookupError,
    NameError,
    TypeError,
    ValueError,
    pickle.UnpicklingError,
    struct.error,
    zlib.error,
)
"""The errors of wrong code or damaged data. A program does not raise them to report a bad disk."""


class Handling(Enum):
    """The way in which a process has handled an exception and kept running."""

    LOGGED = "the program has caught and logged it"
    UNHANDLED = "it has ended a task, callback or handler"
    IGNORED = "it has ended a finalizer, so Python ignores it"


def describe_error(error: BaseException) -> str:
    """Return the type and message of a program's exception, even if its `__str__` is broken."""
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 - the program's code
        return type(error).__name__


def is_assertion(error: BaseException | None) -> bool:
    """Return whether `error` comes from `assert` or `pytest.fail`, or is a group with such."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_assertion, error.exceptions))
    is_pytest_fail = [cls.__name__ for cls in type(error).__mro__[:2]] == [
        "Failed",
        "OutcomeException",
    ]
    return isinstance(error, AssertionError) or is_pytest_fail


def is_caused_by_disk_error(error: BaseException | None, since_disk_error_us: Micros) -> bool:
    """Return whether a program's exit is its response to an injected disk error.

    It is if the exception, or one of its causes, reports the disk error. A program may also catch
    the error in one thread and shut down in another, which leaves no such trace. So an exit that
    follows shortly afterwards counts too, unless its exception is typical of a bug.
    """
    if any(
        text in describe_error(cause) for cause in causes_of(error) for text in _DISK_ERROR_TEXTS
    ):
        return True
    return since_disk_error_us <= _SHUTDOWN_US and not _is_typical_of_a_bug(error)


def _is_typical_of_a_bug(error: BaseException | None) -> bool:
    """Return whether an error comes from wrong code, damaged data, or another failed file call."""
    if isinstance(error, OSError):  # a connection may well break during a shutdown
        return error.errno is not None and not isinstance(error, ConnectionError | TimeoutError)
    return isinstance(error, BUG_TYPES)


def causes_of(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception, its causes and contexts, and the members of groups, each once."""
    pending, seen = [error], set[int]()
    for cause in pending:
        if cause is not None and id(cause) not in seen:
            seen.add(id(cause))
            yield cause
            members = cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()
            pending += [cause.__cause__, cause.__context__, *members]
