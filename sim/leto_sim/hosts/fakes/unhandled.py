"""Hooks in the places where Python and frameworks only print an exception, and then continue."""

import asyncio
import logging
import socketserver
import sys
import threading
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from leto_sim.hosts.failures import Handling
from leto_sim.hosts.fakes.fake import Fake, Function, fake_method
from leto_sim.hosts.process import Process, current_process


def _on_loop_error(process: Process, real: Function, loop: object, context: Any) -> None:
    """Report the exception of an asyncio callback, connection handler or abandoned task."""
    if (error := context.get("exception")) is not None:
        process.on_unhandled_error(error)
    real(loop, context)


def _on_handler_error(process: Process, real: Function, *arguments: Any) -> None:
    """Report the exception of a `socketserver` request handler."""
    if (error := sys.exception()) is not None:
        process.on_unhandled_error(error)
    real(*arguments)


def _on_error_logged(process: Process, real: Function, *arguments: Any, **options: Any) -> None:
    """Report an exception that is logged, as web frameworks do before they reply with a 500."""
    info = options.get("exc_info")
    error = (
        info[1] if isinstance(info, tuple) else info and (sys.exception() if info is True else info)
    )
    if isinstance(error, BaseException):
        process.on_logged_error(error)
    real(*arguments, **options | {"stacklevel": options.get("stacklevel", 1) + 2})


def _set_exception(process: Process, real: Function, future: Future[Any], exception: Any) -> None:
    """Remember the exception of an executor's job, until the program asks for the outcome."""
    if exception is not None and not process.has_ended:
        process.unread_errors[future] = exception
    real(future, exception)


def _read_outcome(
    process: Process, real: Function, future: Future[Any], *arguments: Any, **options: Any
) -> Any:
    try:
        return real(future, *arguments, **options)
    finally:
        process.unread_errors.pop(future, None)


def _on_thread_error(previous: Callable[[Any], object], arguments: Any) -> None:
    """Be `threading.excepthook`. A program's own hook may pass an error on to this one."""
    if process := current_process():
        process.end_with_thread_error(arguments.exc_value)
    else:
        previous(arguments)


@contextmanager
def report_unraisable_errors() -> Generator[None]:
    """Report the exceptions of threads, finalizers and weak references' callbacks, in the block."""
    previous, thread_hook = sys.unraisablehook, threading.excepthook

    def hook(unraisable: Any) -> None:
        process = current_process()
        if process is None or unraisable.exc_value is None:
            previous(unraisable)
        else:
            process.report_error(unraisable.exc_value, Handling.IGNORED)

    sys.unraisablehook, threading.excepthook = hook, partial(_on_thread_error, thread_hook)
    try:
        yield
    finally:
        sys.unraisablehook, threading.excepthook = previous, thread_hook


FAKES: Final[list[Fake]] = []
METHODS: Final = [
    fake_method(asyncio.BaseEventLoop, "call_exception_handler", _on_loop_error),
    fake_method(socketserver.BaseServer, "handle_error", _on_handler_error),
    fake_method(logging.Logger, "error", _on_error_logged),
    fake_method(Future, "set_exception", _set_exception),
    fake_method(Future, "result", _read_outcome),
    fake_method(Future, "exception", _read_outcome),
    fake_method(Future, "_get_snapshot", _read_outcome),  # asyncio reads an outcome with this
]
