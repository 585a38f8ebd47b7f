"""The record of which case executes which blocks. A set of blocks is a bit mask."""

import pickle
from typing import NamedTuple

_OVERHEAD_SECONDS = 0.03  # keeps the choice from favouring cases that do next to nothing


class Record(NamedTuple):
    """The result of a case on the unchanged code. One that has failed has no blocks."""

    version: int
    seconds: float
    blocks: int
    has_failed: bool = False


class Index:
    """The numbers of the blocks, and the record of each case by its name."""

    def __init__(self, path):
        self._path = path
        stored = pickle.loads(path.read_bytes()) if path.exists() else ({}, {})  # noqa: S301 - our own
        self.numbers, self.records = stored

    def save(self):
        self._path.parent.mkdir(parents=True, exist_ok=True)
        temporary = self._path.with_suffix(".tmp")
        temporary.write_bytes(pickle.dumps((self.numbers, self.records)))
        temporary.replace(self._path)

    def number_of(self, block):
        return self.numbers.setdefault(block, len(self.numbers))

    def blocks_where(self, is_wanted):
        return sum(1 << number for block, number in self.numbers.items() if is_wanted(block))

    def executing(self, blocks):
        """Return the names of the cases that execute any of these blocks."""
        return [name for name, record in self.records.items() if record.blocks & blocks]

    def choose(self, names, blocks, seconds):
        """Return cases that take about `seconds`: always the one with most new blocks per second.

        When no case adds any of `blocks`, all count as new again.
        """
        left = {name: self.records[name].blocks & blocks for name in names}
        chosen, new = [], {}
        while left and seconds > 0:
            new = new or left
            _, best = max(
                (hits.bit_count() / (self.records[name].seconds + _OVERHEAD_SECONDS), name)
                for name, hits in new.items()
            )
            chosen.append(best)
            seconds -= self.records[best].seconds
            others = ~left.pop(best)
            new = {name: rest for name, hits in new.items() if (rest := hits & others)}
        return chosen
