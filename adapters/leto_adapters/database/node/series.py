"""The ids of the versions that a host's writers create while their node holds the write lock.

These versions are a *series*: their ids have a common random prefix, followed by the position of
the last transaction that they contain. So the id of a committed version tells any transaction
whether it is a part of it, even if the node that has merged them is gone.

Invariants:
    1. A version contains each transaction of its series, up to its position, that has tried to
       commit. So a series ends when its node cannot tell whether a transaction has tried.
    2. An id never names two contents.
"""

from typing import Final

from leto_adapters.database.storage.commits import ID_BYTES

PREFIX_BYTES: Final = ID_BYTES - 3
LAST_POSITION: Final = (1 << 24) - 1


def version_id(prefix: bytes, position: int) -> bytes:
    """Return the id at a position of a series."""
    return prefix + position.to_bytes(ID_BYTES - PREFIX_BYTES)


def is_same_series(first_id: bytes, second_id: bytes) -> bool:
    """Return whether two versions belong to one series, in which the larger id is the later one."""
    return first_id[:PREFIX_BYTES] == second_id[:PREFIX_BYTES]
