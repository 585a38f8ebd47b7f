"""A host of a replicated set. It adds each word of its input, and prints the whole set."""

import sys
from contextlib import suppress

from leto_adapters.replicated import Machine, NotDone, command, replicate_blocking


class Words(Machine, effects=True):
    words: set[str]

    @command
    def add(self, word: str) -> None:
        self.words.add(word)


def add(replica, word):
    while True:
        with suppress(NotDone):
            replica.add(word)
            return replica.read(lambda own_copy: sorted(own_copy.words))


def main(name, address, *peers):
    with replicate_blocking(
        Words(), name=name, directory=name, address=address, join=peers, patience_s=None
    ) as replica:
        for line in sys.stdin:
            print(*add(replica, line.strip()), flush=True)  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
