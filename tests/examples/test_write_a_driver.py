"""The tutorial about drivers works as printed, and names every event and action."""

import re
from pathlib import Path
from typing import get_args

from leto.raft import actions, events

PAGE = (Path(__file__).parents[2] / "docs/tutorial/write-a-driver.md").read_text()


def test_the_program_prints_what_the_page_shows(capsys):
    program = "\n".join(re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL))
    [shown] = re.findall(r"prints:\n\n```text\n(.*?)```", PAGE, re.DOTALL)

    exec(program, {})

    assert shown == capsys.readouterr().out


def test_every_event_and_action_is_in_the_tables():
    tables = PAGE.partition("## All actions and events")[2]

    names = [cls.__name__ for cls in (*get_args(events.Event), *get_args(actions.Action))]

    assert [] == [name for name in names if f"`{name}`" not in tables]
