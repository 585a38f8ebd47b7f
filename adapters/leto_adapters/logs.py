"""Log lines for people and for programs: one event each, on standard error.

    2026-11-23T12:15:43.123Z INFO became leader term=3 members=3
    {"time": "2026-11-23T12:15:43.123Z", "level": "info", "event": "became leader", "term": 3, ...}

Responsible for how a line looks and for writing it without ever stopping the node:
a terminal that was stopped by Ctrl-S blocks its writer, so a thread of its
own writes, and what it cannot keep up with is counted and dropped; nor does the end of the
process wait for such a reader. What is worth a line is `leto.server`'s affair.
"""

import json
import logging
import re
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from logging.handlers import QueueHandler
from queue import Full, Queue
from threading import Thread
from typing import Final

from leto.server.world import LogLevel, LogLine

PENDING_LINES_MAX = 10_000
FLUSH_TIMEOUT_S = 2.0  # what has not been read by then is lost

LOGGER: Final = logging.getLogger("leto")

_LEVELS: Final = {
    LogLevel.DEBUG: logging.DEBUG,
    LogLevel.INFO: logging.INFO,
    LogLevel.WARNING: logging.WARNING,
    LogLevel.ERROR: logging.ERROR,
}
_UNQUOTED_PATTERN: Final = re.compile(r"[\w.:/@+\[\]-]+")


def write(order: LogLine) -> None:
    """Hand one event to the logger `leto`."""
    level = _LEVELS[order.level]
    if LOGGER.isEnabledFor(level):
        said = {"event": order.event, "fields": order.fields}
        LOGGER.log(level, "%s", format_event(order.event, order.fields), extra=said)


def log(level: LogLevel, event: str, /, **fields: str | int) -> None:
    """Write an event of the adapters themselves."""
    write(LogLine(level, event, tuple(fields.items())))


def format_event(event: str, fields: Sequence[tuple[str, str | int]]) -> str:
    """Put the event before its fields; a value is quoted unless it is one plain word."""
    return " ".join([event, *(f"{name}={_format_value(value)}" for name, value in fields)])


def _format_value(value: str | int) -> str:
    text = str(value)
    return text if _UNQUOTED_PATTERN.fullmatch(text) else json.dumps(text, ensure_ascii=False)


class LineFormatter(logging.Formatter):
    """Time in UTC with milliseconds, level, event and fields; always one line."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(message)s")


class JsonFormatter(LineFormatter):
    """Writes a log line as one JSON object, with a key for each field of the event."""

    def format(self, record: logging.LogRecord) -> str:
        """Put the record into words."""
        said = {"time": self.formatTime(record), "level": record.levelname.lower()}
        event = getattr(record, "event", record.getMessage())
        fields = dict(getattr(record, "fields", ()))
        return json.dumps({**said, "event": event, **fields}, ensure_ascii=False)


FORMATS: Final = {"text": LineFormatter, "json": JsonFormatter}
LEVELS: Final = {level.value: number for level, number in _LEVELS.items()}


class DroppingHandler(QueueHandler):
    """Queues lines for the writing thread; drops and counts them while that is stuck."""

    def __init__(self, queue: "Queue[logging.LogRecord | None]") -> None:
        super().__init__(queue)
        self._lines = queue
        self._dropped = 0

    def enqueue(self, record: logging.LogRecord) -> None:
        """Queue the line, and before it how many are missing."""
        try:
            if self._dropped:
                self._lines.put_nowait(_dropped_lines_record(self._dropped))
                self._dropped = 0
            self._lines.put_nowait(record)
        except Full:
            self._dropped += 1


def _dropped_lines_record(count: int) -> logging.LogRecord:
    text = format_event("log lines were dropped: their reader is too slow", (("count", count),))
    return LOGGER.makeRecord(LOGGER.name, logging.WARNING, "", 0, text, (), None)


class LogThread:
    """Writes what the logger `leto` is given to standard error, until stopped.

    Args:
        form: one of `FORMATS`.
        level: the least important one of `LEVELS` that is written.
    """

    def __init__(self, log_format: str = "text", level: str = "info") -> None:
        self._formatter = FORMATS[log_format]()
        self._lines: Queue[logging.LogRecord | None] = Queue(PENDING_LINES_MAX)
        self._handler = DroppingHandler(self._lines)
        self._thread = Thread(target=self._write_lines, name="leto-log", daemon=True)
        LOGGER.addHandler(self._handler)
        LOGGER.setLevel(LEVELS[level])
        LOGGER.propagate = False
        self._thread.start()

    def close(self) -> None:
        """Write the lines that wait, as far as they are read in time, and end."""
        LOGGER.removeHandler(self._handler)
        with suppress(Full):
            self._lines.put(None, timeout=FLUSH_TIMEOUT_S)
            self._thread.join(FLUSH_TIMEOUT_S)

    def _write_lines(self) -> None:
        # No `StreamHandler`: `logging` waits for its lock when the interpreter ends.
        while (line := self._lines.get()) is not None:
            _write_stderr(f"{self._formatter.format(line)}\n")


def format_exit_message(form: str, words: str, trace: str = "") -> str:
    """Why the process ends, and where it was, if that was a bug; for people or for programs."""
    if form == "text":
        return f"{trace}leto: {words}\n"
    record = LOGGER.makeRecord(LOGGER.name, logging.ERROR, "", 0, words, (), None)
    record.fields = (("trace", trace),) if trace else ()
    return f"{FORMATS[form]().format(record)}\n"


def write_exit_message(words: str) -> bool:
    """Write the last lines to standard error; False if its reader does not take them in time.

    Then the interpreter must not end in its own way, which would wait for that reader.
    """
    thread = Thread(target=_write_stderr, args=(words,), daemon=True)
    thread.start()
    thread.join(FLUSH_TIMEOUT_S)
    return not thread.is_alive()


def _write_stderr(words: str) -> None:
    with suppress(OSError):  # its reader is gone
        sys.stderr.write(words)
        sys.stderr.flush()
