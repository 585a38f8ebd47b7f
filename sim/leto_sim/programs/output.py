"""The output of a run, which is shown only if the run is reported.

A program must not be able to tell whether its output is shown, or a rerun would execute other code
than the search. So logging stays on, and programs write to the same streams in every run. What
pytest has captured is removed after the run, so that `caplog` and `capsys` work within it.
"""

import io
import logging
import os
import sys
from collections.abc import Generator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Any, Self, TextIO

from leto_sim.hosts.fakes.logs import pytest_handlers
from leto_sim.hosts.isolation.marshalling import SCALAR_TYPES


class RunOutput(ExitStack):
    """A context manager for one run, which discards its output unless that `is_shown`."""

    def __init__(self, *, is_shown: bool) -> None:
        super().__init__()
        self._is_shown = is_shown
        self._handlers: list[Any] = pytest_handlers()
        self._earlier_records = {
            handler: handler.records[:] for handler in self._handlers if hasattr(handler, "records")
        }

    def __enter__(self) -> Self:
        self.callback(self.release_records)
        for handler in self._earlier_records:
            vars(handler)["emit"] = partial(_capture, handler)
            self.callback(vars(handler).pop, "emit", None)
        for name in ("stdout", "stderr"):
            self.callback(setattr, sys, name, getattr(sys, name))  # a program may replace it
        if not self._is_shown:
            self.enter_context(_hide_stream("stdout"))
            self.enter_context(_hide_stream("stderr"))
            for handler in self._handlers:
                self._hide_log(handler)
        return self

    def release_records(self) -> None:
        """Drop the log records that pytest has kept of this run, but not their text.

        Their `extra` fields may refer to objects that the clean-up of the run must finalize.
        """
        for handler, records in self._earlier_records.items():
            handler.records[:] = records

    def _hide_log(self, handler: Any) -> None:  # noqa: ANN401 - its class is private to pytest
        if handler in self._earlier_records:
            # `caplog.clear` replaces the stream.
            self.callback(setattr, handler, "stream", handler.stream)
            self.enter_context(_truncate_afterwards(handler.stream))
        elif isinstance(handler, logging.StreamHandler):  # that of `log_cli` or `log_file`
            self.callback(setattr, handler, "stream", handler.stream)
            handler.stream = _DiscardedLog()


def _capture(handler: Any, record: logging.LogRecord) -> None:  # noqa: ANN401
    """Capture a record for pytest, without an effect on the program.

    pytest would raise an error of formatting, and would keep the arguments and the traceback alive.
    """
    try:
        text = handler.format(record)
    except Exception:  # noqa: BLE001 - as in every handler of the standard library
        logging.Handler.handleError(handler, record)
        return
    kept = object.__new__(type(record))  # a thread could stall within `copy`
    vars(kept).update(vars(record), exc_info=None)
    values = record.args if isinstance(record.args, tuple) else [record.args]
    if any(type(value) not in SCALAR_TYPES for value in (record.msg, *values)):
        kept.msg, kept.args = record.message, ()
    handler.records.append(kept)
    handler.stream.write(f"{text}\n")


class _DiscardedLog(io.StringIO):
    """A stand-in for pytest's log file, or for the terminal reporter that shows its live log."""

    def section(self, *_arguments: object, **_options: object) -> None:
        """Ignore a heading."""


def _hide_stream(name: str) -> AbstractContextManager[None]:
    stream = getattr(sys, name)
    is_file = isinstance(stream, io.TextIOWrapper | io.StringIO) and not stream.closed
    if is_file and stream.readable() and stream.seekable():  # it is being captured
        return _truncate_afterwards(stream)
    if is_file and stream is getattr(sys, f"__{name}__"):
        return _redirect_descriptor(stream)
    return _replace_stream(name)  # as in a notebook, whose output cannot be taken back


@contextmanager
def _truncate_afterwards(stream: TextIO) -> Generator[None]:
    size = stream.seek(0, os.SEEK_END)
    try:
        yield
    finally:
        if not stream.closed:
            was_emptied = stream.seek(0, os.SEEK_END) < size  # by `capsys.readouterr`
            stream.truncate(stream.seek(0 if was_emptied else size))


@contextmanager
def _redirect_descriptor(stream: TextIO) -> Generator[None]:
    descriptor = stream.fileno()
    stream.flush()
    with io.FileIO(os.dup(descriptor), "w") as original, io.FileIO(os.devnull, "w") as null:
        os.dup2(null.fileno(), descriptor)
        try:
            yield
        finally:
            if not stream.closed:
                stream.flush()
            os.dup2(original.fileno(), descriptor)


@contextmanager
def _replace_stream(name: str) -> Generator[None]:
    original = getattr(sys, name)
    setattr(sys, name, io.TextIOWrapper(io.BytesIO(), "utf-8", "backslashreplace"))
    try:
        yield
    finally:
        setattr(sys, name, original)
