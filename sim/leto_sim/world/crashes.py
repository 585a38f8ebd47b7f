"""The difference between code that rejects a call, and code that crashes.

A command rejects a call with a `raise` statement. It has crashed if an `assert` fails, or if Python
raises an error that a bad argument does not explain. Commands often leave a rejection to a lookup
or a conversion, so `LookupError`, `ValueError` and `TypeError` do not count there. A task whose
error nobody reads rejects no call, so `LookupError` and `TypeError` count too.
"""

from dis import opmap
from pathlib import Path
from traceback import extract_tb, walk_tb
from types import TracebackType
from typing import Final

from leto.replicated.call_format import decode_response
from leto_sim.time_limit import LIBRARIES, package_of

MISTAKES_OF_COMMANDS: Final = (AttributeError, NameError, RuntimeError, ZeroDivisionError)
MISTAKES_OF_TASKS: Final = (*MISTAKES_OF_COMMANDS, LookupError, TypeError)


class CommandCrashed(Exception):
    """A call that has shown a bug in its command. The message is a complete explanation."""

    def __init__(self, call: str, error: Exception) -> None:
        frames = zip(walk_tb(error.__traceback__), extract_tb(error.__traceback__), strict=False)
        own = [summary for (frame, _), summary in frames if package_of(frame) not in LIBRARIES]
        message = str(error).partition("\n")[0]
        text = f"{call} crashes with {type(error).__name__}{': ' * bool(message)}{message}"
        for last in own[-1:]:
            text += f" ({Path(last.filename).name}:{last.lineno}: {last.line})"
        super().__init__(f"{text}; to reject a call, use `raise`, as in `raise ValueError(...)`")


def describe_failure(error: Exception) -> str:
    """Explain an exception that has come out of a class's adapter."""
    return str(error) if isinstance(error, CommandCrashed) else f"{type(error).__name__}: {error}"


def is_crash(error: BaseException, mistakes: tuple[type[Exception], ...]) -> bool:
    """Return whether an exception shows a bug, if Python's errors of the classes `mistakes` do."""
    if isinstance(error, AssertionError):
        return True
    if not isinstance(error, mistakes) or type(error).__module__ != "builtins":
        return False
    if isinstance(error, RecursionError):  # like too much work, it may be due to the argument
        return False
    origin = error.__traceback__
    while origin is not None and origin.tb_next is not None:
        origin = origin.tb_next
    # Without a traceback, it was only set as the result of a future.
    return origin is not None and not _is_deliberate(origin)


def _is_deliberate(origin: TracebackType) -> bool:
    """Return whether an exception comes from a `raise` statement, perhaps on another node."""
    frame = origin.tb_frame
    if package_of(frame) == "leto":  # its fields and collections raise what Python's would
        return frame.f_code.co_name == decode_response.__name__
    return frame.f_code.co_code[origin.tb_lasti] == opmap["RAISE_VARARGS"]
