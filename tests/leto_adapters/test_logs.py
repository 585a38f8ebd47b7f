"""How a log line looks, and that writing it never blocks."""

import json
import logging
import re
from queue import Queue

import pytest

from leto.server.world import LogLevel, LogLine
from leto_adapters import logs
from leto_adapters.logs import LOGGER, DroppingHandler, LogThread, format_event


def test_fields_follow_the_event_and_plain_words_stay_bare():
    line = format_event("link up", (("peer", "id2"), ("address", "[::1]:15379"), ("term", 3)))

    assert "link up peer=id2 address=[::1]:15379 term=3" == line


@pytest.mark.parametrize(
    "value, written",
    [("", '""'), ("two words", '"two words"'), ('say "x"', '"say \\"x\\""'), ("a\nb", '"a\\nb"')],
)
def test_other_values_are_quoted_on_one_line(value, written):
    assert f"refused reason={written}" == format_event("refused", (("reason", value),))


def test_line_has_time_level_event_and_fields(capsys):
    thread = LogThread()

    logs.write(LogLine(LogLevel.WARNING, "slow sync", (("ms", 700),)))

    thread.close()
    line = capsys.readouterr().err
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z WARNING slow sync ms=700\n", line)


def test_a_program_reads_the_same_as_json(capsys):
    thread = LogThread("json", "warning")

    logs.write(LogLine(LogLevel.INFO, "leading"))
    logs.write(LogLine(LogLevel.WARNING, "slow sync", (("ms", 700), ("of", 'a "b"'))))

    thread.close()
    said = json.loads(capsys.readouterr().err)
    assert said.pop("time").endswith("Z")
    assert {"level": "warning", "event": "slow sync", "ms": 700, "of": 'a "b"'} == said


def test_debug_is_not_shown(capsys):
    thread = LogThread()

    logs.write(LogLine(LogLevel.DEBUG, "heartbeat"))

    thread.close()
    assert "" == capsys.readouterr().err


def test_lines_that_are_not_taken_are_dropped_and_counted():
    lines = Queue(2)
    handler = DroppingHandler(lines)
    for number in range(5):
        handler.handle(LOGGER.makeRecord("leto", logging.INFO, "", 0, str(number), (), None))
    taken = [lines.get().getMessage(), lines.get().getMessage()]

    handler.handle(LOGGER.makeRecord("leto", logging.INFO, "", 0, "5", (), None))

    taken += [lines.get().getMessage(), lines.get().getMessage()]
    missing = "log lines were dropped: their reader is too slow count=3"
    assert ["0", "1", missing, "5"] == taken


def test_no_control_character_reaches_the_log():
    text = "a\x1b[2J\n\x7f\x9b\u2028"

    assert format_event(text, (("key", text),)).isprintable()


def test_closing_gives_the_logger_back_to_the_program(monkeypatch, caplog):
    logger = logging.getLogger("leto")
    monkeypatch.setattr(logger, "propagate", True)
    caplog.set_level(logging.DEBUG, "leto")

    LogThread("text", "error").close()

    assert (logging.DEBUG, True) == (logger.level, logger.propagate)
