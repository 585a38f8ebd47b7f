"""A log of Leto 0.6 opens, although it names its keys as an edited constructor has changed them.

With Leto 0.6.0, this file wrote `object-0.6-edited`, with the directory as its argument.
"""

import shutil
import sys
from pathlib import Path

import pytest

from tests.released.test_object_types import opened

pytestmark = pytest.mark.extended

FIRST = """
from dataclasses import dataclass
from sortedcontainers import SortedList
from leto_adapters.replicated import Machine, command

@dataclass(frozen=True, order=True)
class Tag:
    name: str

    def __post_init__(self):
        object.__setattr__(self, "name", self.name)

class Bank(Machine, effects=True):
    counts: dict[Tag, int]
    tags: set[Tag]
    ranks: SortedList[Tag]
    history: list[Tag]

    @command
    def add(self, name: str) -> None:
        self.counts[Tag(name)] = 1
        self.tags.add(Tag(name))
        self.ranks.add(Tag(name))
        self.history.append(Tag(name))

    @command
    def merge(self, name: str, into: str) -> None:
        self.counts[Tag(into)] += self.counts.pop(Tag(name))
        for collection in self.tags, self.ranks, self.history:
            collection.remove(Tag(name))
"""
EDITED = FIRST.replace("self.name)", "self.name.lower())")


def test_each_change_finds_its_key_and_the_logged_names_return(tmp_path):
    shutil.copytree(Path(__file__).with_name("object-0.6-edited"), tmp_path / "a")

    with opened(tmp_path / "a", EDITED) as (bank, _, _):
        assert {"Tea": 2, "cake": 1} == {tag.name: count for tag, count in bank.counts.items()}
        for collection in bank.tags, bank.ranks, bank.history:
            assert ["Tea", "cake"] == [tag.name for tag in collection]


def write(directory):
    with opened(directory, FIRST) as (bank, _, _):
        for name in "Tea", "Milk", "cake":
            bank.add(name)
    with opened(directory, EDITED) as (bank, _, _):
        bank.merge("milk", "tea")


if __name__ == "__main__":
    write(sys.argv[1])
