"""The file of a backup: one line about it, a snapshot of the state machine, a checksum of all that.

Responsible for its bytes, and for there being a whole file of that name or none. The first line is
text, so that `head -1` shows what the file is:

    leto-backup 1 {"index": 1234, "time": "2026-01-31T04:00:00Z", ...}

The last 32 bytes of the file are the SHA-256 of everything before them. The backup of a cluster with several groups has
format 2. Its first line lists the groups, and the pieces of their snapshots follow in any order:

    leto-backup 2 [{"slots": "0-8191", "index": 1234, ...}, {"slots": "8192-16383", ...}]
    the group's place in that list (2 bytes) | the size of the piece (4 bytes) | the piece
"""

import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from struct import Struct
from tempfile import mkstemp
from typing import BinaryIO, Final, TypeAlias
from zlib import crc32

import attrs

from leto_adapters.commands.subcommand import Failed
from leto_adapters.directory import sync_directory

Description: TypeAlias = Mapping[str, str | int]

_SINGLE_SHARD_MAGIC: Final = b"leto-backup 1 "
_MULTI_SHARD_MAGIC: Final = b"leto-backup 2 "
_CHUNK_HEADER: Final = Struct(">HI")
_CHECKSUM_BYTES: Final = sha256().digest_size
_LINE_BYTES_MAX: Final = 1 << 22
_CHUNK_BYTES: Final = 1 << 20


@attrs.frozen(kw_only=True)
class Backup:
    """The snapshot of one group, in a file that was read through and found whole."""

    path: Path
    description: Description
    shard_index: int  # its place among the groups of the file
    size_bytes: int  # of the snapshot
    checksum: int  # CRC-32 of it, as a node's log wants it

    def read_chunks(self) -> Iterator[bytes]:
        """The bytes of the snapshot."""
        with self.path.open("rb") as file:
            line = file.readline(_LINE_BYTES_MAX)
            yield from (
                piece for number, piece in _read_chunks(file, line) if number == self.shard_index
            )


def write_backup(
    path: Path, descriptions: Sequence[Description], pieces: Iterable[tuple[int, bytes]]
) -> Sequence[Backup]:
    """Write the file aside, read it back, and only then give it its name. Each piece comes with the number of its group.

    Raises:
        Failed: it did not come back as it was written.
        OSError: it cannot be written.
    """
    with atomic_write(path) as (file, aside):
        whole = sha256()
        for data in _encode_backup(descriptions, pieces):
            file.write(data)
            whole.update(data)
        file.write(whole.digest())
        file.flush()
        written = read_backup(aside)
    return [attrs.evolve(backup, path=path) for backup in written]


def _encode_backup(
    descriptions: Sequence[Description], pieces: Iterable[tuple[int, bytes]]
) -> Iterator[bytes]:
    if len(descriptions) == 1:
        yield _SINGLE_SHARD_MAGIC + json.dumps(descriptions[0]).encode() + b"\n"
        yield from (piece for _, piece in pieces)
        return
    yield _MULTI_SHARD_MAGIC + json.dumps(descriptions).encode() + b"\n"
    for number, piece in pieces:
        yield _CHUNK_HEADER.pack(number, len(piece)) + piece


@contextmanager
def atomic_write(path: Path) -> Iterator[tuple[BinaryIO, Path]]:
    """Give a file its name only when it is written and synced; until then there is the old one."""
    try:
        descriptor, name = mkstemp(prefix=f"{path.name}.", suffix=".partial", dir=path.parent)
        aside = Path(name)  # only its owner may read the file
        try:
            with os.fdopen(descriptor, "wb") as file:
                yield file, aside
                file.flush()
                os.fsync(descriptor)
            aside.replace(path)
        finally:
            aside.unlink(missing_ok=True)
    except OSError as error:
        error.filename = str(path)  # the name that the user knows
        raise
    sync_directory(path.absolute().parent)


def read_backup(path: Path) -> Sequence[Backup]:
    """Read all of a file; return the backup of each group in it.

    Raises:
        Failed: it is not a backup, or not as it was written.
        OSError: it cannot be read.
    """
    with path.open("rb") as file:
        line = file.readline(_LINE_BYTES_MAX)
        if not line.startswith((_SINGLE_SHARD_MAGIC, _MULTI_SHARD_MAGIC)) or not line.endswith(
            b"\n"
        ):
            raise Failed(f"{path} is not a backup that this Leto can read")
        whole = sha256(line)
        for _, piece in _read_chunks(file, _SINGLE_SHARD_MAGIC):
            whole.update(piece)
        if file.read() != whole.digest():
            raise Failed(f"{path} is damaged: its checksum does not match; take another backup")
        told = json.loads(line[len(_SINGLE_SHARD_MAGIC) :])
        descriptions = [told] if line.startswith(_SINGLE_SHARD_MAGIC) else told
        sizes, checksums = [0] * len(descriptions), [0] * len(descriptions)
        file.seek(len(line))
        for number, piece in _read_chunks(file, line):
            sizes[number] += len(piece)
            checksums[number] = crc32(piece, checksums[number])
    return [
        Backup(
            path=path,
            description=description,
            shard_index=number,
            size_bytes=sizes[number],
            checksum=checksums[number],
        )
        for number, description in enumerate(descriptions)
    ]


def _read_chunks(file: BinaryIO, first_line: bytes) -> Iterator[tuple[int, bytes]]:
    """The pieces between the first line, which has been read, and the checksum; each with the number of its group."""
    end = os.fstat(file.fileno()).st_size - _CHECKSUM_BYTES
    while (rest := end - file.tell()) > 0:
        number, size_bytes = 0, min(rest, _CHUNK_BYTES)
        if first_line.startswith(_MULTI_SHARD_MAGIC):
            number, size_bytes = _CHUNK_HEADER.unpack(file.read(_CHUNK_HEADER.size))
        piece = file.read(size_bytes)
        if size_bytes and not piece:
            return  # the file has become shorter
        yield number, piece
