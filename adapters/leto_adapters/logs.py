"""Logging to standard error, with one line per event, as text or JSON.

    2026-11-23T12:15:43.123Z INFO became leader term=3 members=3
    {"time": "2026-11-23T12:15:43.123Z", "level": "info", "event": "became leader", ...}

Writing can block, for example on a terminal stopped with Ctrl-S, and must never stall the node. So
a background thread writes the lines, and those that do not fit in its queue are counted and
dropped. The process does not wait for a blocked reader at exit either.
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

from leto.resp.quoting import escape_unprintable
from leto.server.world import LogLevel, LogLine

PENDING_LINES_MAX = 10_000
FLUSH_TIMEOUT_S = 2.0  # lines still unwritten after this time are lost at exit

LOGGER: Final = logging.getLogger("leto")

_LEVELS: Final = {
    LogLevel.DEBUG: logging.DEBUG,
    LogLevel.INFO: logging.INFO,
    LogLevel.WARNING: logging.WARNING,
    LogLevel.ERROR: logging.ERROR,
}
_UNQUOTED_PATTERN: Final = re.compile(r"[\w.:/@+\[\]-]+")


def write(line: LogLine) -> None:
    """Pass a log line to the standard logger named `leto`."""
    level = _LEVELS[line.level]
    if LOGGER.isEnabledFor(level):
        extra = {"event": line.event, "fields": line.fields}
        LOGGER.log(level, "%s", format_event(line.event, line.fields), extra=extra)


def log(level: LogLevel, event: str, /, **fields: str | int) -> None:
    """Log an event with its fields."""
    write(LogLine(level, event, tuple(fields.items())))


def format_event(event: str, fields: Sequence[tuple[str, str | int]]) -> str:
    """Format an event as `event name=value ...`, quoting values with special characters."""
    pairs = [f"{name}={_format_value(value)}" for name, value in fields]
    return " ".join([escape_unprintable(event), *pairs])


def _format_value(value: str | int) -> str:
    """Format a field's value, as a quoted JSON string if it has special characters."""
    text = str(value)
    if _UNQUOTED_PATTERN.fullmatch(text):
        return text
    # JSON itself escapes only the first 32 characters, but terminals obey some later ones too.
    return json.dumps(text, ensure_ascii=not text.isprintable())


class LineFormatter(logging.Formatter):
    """The text log format: UTC time with milliseconds, level, event and fields, on one line."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(message)s")


class JsonFormatter(LineFormatter):
    """The JSON log format: one object per line, with a key for each field of the event."""

    def format(self, record: logging.LogRecord) -> str:
        """Format the record as a JSON object."""
        header = {"time": self.formatTime(record), "level": record.levelname.lower()}
        event = getattr(record, "event", record.getMessage())
        fields = dict(getattr(record, "fields", ()))
        return json.dumps({**header, "event": event, **fields}, ensure_ascii=False)


FORMATS: Final = {"text": LineFormatter, "json": JsonFormatter}
LEVELS: Final = {level.value: number for level, number in _LEVELS.items()}


class DroppingHandler(QueueHandler):
    """A handler that queues records for the log thread, and drops them while the queue is full."""

    def __init__(self, queue: Queue[logging.LogRecord | None]) -> None:
        super().__init__(queue)
        self._lines = queue
        self._dropped_count = 0

    def enqueue(self, record: logging.LogRecord) -> None:
        """Queue a record, preceded by a warning if earlier ones were dropped."""
        try:
            if self._dropped_count:
                self._lines.put_nowait(_dropped_lines_record(self._dropped_count))
                self._dropped_count = 0
            self._lines.put_nowait(record)
        except Full:
            self._dropped_count += 1


def _dropped_lines_record(count: int) -> logging.LogRecord:
    """Return a warning record, without a source location, that `count` lines were dropped."""
    text = format_event("log lines were dropped: their reader is too slow", (("count", count),))
    return LOGGER.makeRecord(LOGGER.name, logging.WARNING, "", 0, text, (), None)


class LogThread:
    """A background thread that writes the records of the `leto` logger to standard error.

    Args:
        log_format: A key of `FORMATS`.
        level: The minimum level to write; a key of `LEVELS`.
    """

    def __init__(self, log_format: str = "text", level: str = "info") -> None:
        """Attach a queue to the `leto` logger, and start the thread that writes its records.

        `log_format` is "text" or "json", and `level` is the minimum level to write.
        """
        self._formatter = FORMATS[log_format]()
        self._lines: Queue[logging.LogRecord | None] = Queue(PENDING_LINES_MAX)
        self._handler = DroppingHandler(self._lines)
        self._thread = Thread(target=self._write_lines, name="leto-log", daemon=True)
        self._previous_level, self._did_propagate = LOGGER.level, LOGGER.propagate
        LOGGER.addHandler(self._handler)
        LOGGER.setLevel(LEVELS[level])
        LOGGER.propagate = False
        self._thread.start()

    def close(self) -> None:
        """Write the queued lines and stop the thread, giving up if standard error is blocked."""
        LOGGER.removeHandler(self._handler)
        LOGGER.setLevel(self._previous_level)
        LOGGER.propagate = self._did_propagate
        with suppress(Full):
            self._lines.put(None, timeout=FLUSH_TIMEOUT_S)
            self._thread.join(FLUSH_TIMEOUT_S)

    def _write_lines(self) -> None:
        """Write queued records to standard error, until `close` queues None."""
        # Avoid `StreamHandler`: at exit, `logging` would wait for a blocked handler's lock.
        while (line := self._lines.get()) is not None:
            _write_stderr(f"{self._formatter.format(line)}\n")


def format_exit_message(log_format: str, message: str, trace: str = "") -> str:
    """Format the reason for exiting, and the stack trace of a bug, as text or JSON."""
    if log_format == "text":
        return f"{trace}leto: {message}\n"
    record = LOGGER.makeRecord(LOGGER.name, logging.ERROR, "", 0, message, (), None)
    record.fields = (("trace", trace),) if trace else ()
    return f"{FORMATS[log_format]().format(record)}\n"


def write_exit_message(text: str) -> bool:
    """Write the final message to standard error, and return whether that finished in time.

    If not, the caller must use `os._exit`, because a normal exit would block on the stream.
    """
    thread = Thread(target=_write_stderr, args=(text,), daemon=True)
    thread.start()
    thread.join(FLUSH_TIMEOUT_S)
    return not thread.is_alive()


def _write_stderr(text: str) -> None:
    with suppress(OSError):  # the reader has exited
        sys.stderr.write(text)
        sys.stderr.flush()
