"""The tutorial about drivers works as printed, and names every event and action."""

import re
from pathlib import Path
from typing import get_args

import pytest

from leto.raft import actions, events
from tests.support.type_checks import mypy_errors

PAGE = (Path(__file__).parents[2] / "docs/tutorial/write-a-driver.md").read_text()
PROGRAM = "\n".join(re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL))


def test_the_program_prints_what_the_page_shows(capsys):
    [shown] = re.findall(r"prints:\n\n```text\n(.*?)```", PAGE, re.DOTALL)

    exec(PROGRAM, {})

    assert shown == capsys.readouterr().out


@pytest.mark.extended
def test_the_program_passes_a_strict_type_check(tmp_path):
    assert {} == mypy_errors(PROGRAM, tmp_path)


def test_every_event_and_action_is_in_the_tables():
    tables = PAGE.partition("## All actions and events")[2]

    names = [cls.__name__ for cls in (*get_args(events.Event), *get_args(actions.Action))]

    assert [] == [name for name in names if f"`{name}`" not in tables]
