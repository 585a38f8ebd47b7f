"""A directory at command level 13, which stores wrapped collections by their elements, opens.

This file wrote `object-level-13`, with the directory as its argument. That is never written again.
It has a snapshot, and a change of each field after it.
"""

import shutil
import sys
from pathlib import Path

import pytest

from tests.released.test_object_types import ask, opened

pytestmark = pytest.mark.smoke

SOURCE = """
import enum
from typing import NewType
from sortedcontainers import SortedDict
from leto_adapters.replicated import Machine, command

class Colour(enum.StrEnum):
    RED = "red"

Accounts, Names = NewType("Accounts", dict[str, int]), NewType("Names", set[str])
Bids, Paint = NewType("Bids", SortedDict[int, str]), NewType("Paint", Colour)

class Bank(Machine, effects=True):
    accounts: Accounts = {}
    owners: dict[str, Names]
    bids: Bids = SortedDict()
    cards: list[Paint]

    @command
    def open(self, name: str, cents: int) -> int:
        self.accounts[name] = cents
        self.owners.setdefault("all", set()).add(name)
        self.bids[cents] = name
        self.cards.append(Colour.RED)
        return len(self.accounts)
"""


def test_the_object_is_complete_without_running_a_command(tmp_path):
    shutil.copytree(Path(__file__).with_name("object-level-13"), tmp_path / "a")
    source = SOURCE.replace("self.accounts[name] = cents", "1 / 0")

    with opened(tmp_path / "a", source) as (bank, _, _):
        assert [("eve", 7), ("bob", 3)] == list(bank.accounts.items())
        assert ["eve", "bob"] == list(bank.owners["all"])
        assert [(3, "bob"), (7, "eve")] == list(bank.bids.items())
        assert ["RED", "RED"] == [card.name for card in bank.cards]
        assert 1 == bank.open.outcome("first")


def write(directory):
    with opened(directory, SOURCE) as (bank, _, address):
        bank.open.once("first", "eve", 7)
        ask(address, b"SNAPSHOT")
        bank.open("bob", 3)


if __name__ == "__main__":
    write(sys.argv[1])
