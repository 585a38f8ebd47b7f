"""The page that helps to choose a test names real tools, and all flags of the pytest plugin."""

import re
from pathlib import Path

import leto_sim
from leto_sim import pytest_plugin

PAGE = (Path(__file__).parents[2] / "docs" / "reference" / "choose-a-test.md").read_text()


def test_the_page_names_only_public_tools():
    tools = re.findall(r"`([A-Z][a-z]\w+|[a-z]+_machine|simulate)`", PAGE)

    assert len(tools) > 5
    assert set() == set(tools) - set(leto_sim.__all__)


def test_the_page_has_every_flag_of_the_plugin():
    flag = re.compile(r"--leto-[a-z-]+")

    assert set(flag.findall(Path(pytest_plugin.__file__).read_text())) == set(flag.findall(PAGE))
