"""The command that commits a transaction's pages, and its results.

Each version of the database has a random id, which the transaction that creates it chooses. So no
two contents share an id, even after a restore. A transaction commits only if the version that it
has read is still the current one.

A large transaction has several *parts*, each in its own log entry, and takes effect with the last
one. The format of a part is:

    format (1), number and id of the base version, the new id, part number, is last, file size
    compressed with zlib: a page number and 4096 bytes, for each page
"""

import zlib
from collections.abc import Mapping
from enum import Enum
from struct import Struct
from typing import Final

import attrs

from leto_adapters.database.storage.tree import PAGE_BYTES

ID_BYTES: Final = 16
PAGES_PER_PART: Final = 256

_FORMAT: Final = 1
_HEADER: Final = Struct(f">BQ{ID_BYTES}s{ID_BYTES}sI?Q")
_PAGE: Final = Struct(f">I{PAGE_BYTES}s")
_SAMPLE_BYTES: Final = 32 << 10


class Verdict(Enum):
    """The first byte of the result of a part. A repeated part gets the same verdict."""

    COMMITTED = b"C"
    STAGED = b"S"  # it was not the last part
    CONFLICT = b"X"  # the transaction can never commit
    FORGOTTEN = b"?"  # it cannot commit now, and the history no longer shows whether it has before


@attrs.frozen(kw_only=True)
class CommitPart:
    """A transaction's pages, or some of them.

    Attributes:
        base_number: The number of the version that the transaction has read.
        base_id: That version's id.
        new_id: The id of the version that the transaction creates.
        part_number: The position of this part, from 0.
        is_last: Whether the transaction commits with this part.
        size_bytes: The size of the database file after the transaction.
        pages: The changed pages by their numbers.
    """

    base_number: int
    base_id: bytes
    new_id: bytes
    part_number: int
    is_last: bool
    size_bytes: int
    pages: Mapping[int, bytes] = attrs.field(repr=False)

    def with_content(
        self, new_id: bytes, size_bytes: int, pages: Mapping[int, bytes]
    ) -> CommitPart:
        """Return another change of the same base. `attrs.evolve` is too slow for each commit."""
        return CommitPart(
            base_number=self.base_number,
            base_id=self.base_id,
            new_id=new_id,
            part_number=self.part_number,
            is_last=self.is_last,
            size_bytes=size_bytes,
            pages=pages,
        )

    def encode(self, *, compresses: bool = True) -> bytes:
        """Return the command for the log."""
        header = _HEADER.pack(
            _FORMAT,
            self.base_number,
            self.base_id,
            self.new_id,
            self.part_number,
            self.is_last,
            self.size_bytes,
        )
        pages = b"".join(_PAGE.pack(*page) for page in self.pages.items())
        return header + zlib.compress(pages, _compression_level(pages) if compresses else 0)

    @classmethod
    def decode(cls, command: bytes) -> CommitPart:
        """Decode a command of the log.

        Raises:
            ValueError: Another kind of state machine, or a newer release, has written it.
        """
        if len(command) < _HEADER.size or command[0] != _FORMAT:
            raise ValueError("this is not a commit of the replicated database of this release")
        _, base_number, base_id, new_id, part_number, is_last, size_bytes = _HEADER.unpack_from(
            command
        )
        return cls(
            base_number=base_number,
            base_id=base_id,
            new_id=new_id,
            part_number=part_number,
            is_last=is_last,
            size_bytes=size_bytes,
            pages=dict(_PAGE.iter_unpack(zlib.decompress(command[_HEADER.size :]))),
        )


def _compression_level(pages: bytes) -> int:
    """Return the fastest level, or none at all for a large part whose sample does not shrink."""
    sample = pages[len(pages) // 2 :][:_SAMPLE_BYTES]
    if len(sample) == _SAMPLE_BYTES and len(zlib.compress(sample, 1)) > 0.9 * _SAMPLE_BYTES:
        return zlib.Z_NO_COMPRESSION
    return zlib.Z_BEST_SPEED
