"""The files of a redis-server: a dump (`dump.rdb`), or an append-only file with the writes behind it.

Responsible for finding all files that redis-server would load, for their order, and for reading them
like redis-server does. Since Redis 7.0 an append-only file is a folder: a base, the increments behind it,
and a manifest that names both. Before, it was one file, which may begin with a dump.

All files are opened at once, and read up to the size that they had then: so they can be read twice, and
have the same content each time, while a redis-server goes on writing.
"""

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, Final, TypeAlias

import attrs

from leto.kv.rdb import Item, MalformedRdb, RdbInput, read_dump
from leto.resp import Request, RequestParser
from leto_adapters.commands.subcommand import Failed

_CHUNK_BYTES: Final = 1 << 20
_REQUESTS_PER_BATCH: Final = 1_000
_RDB_MAGICS: Final = (b"REDIS", b"VALKEY")  # how a dump begins
_AOF_PREFIXES: Final = (b"*", b"#")  # how a file of writes does
_AOF_PART_PATTERN: Final = re.compile(
    r".+\.\d+\.(base\.rdb|base\.aof|incr\.aof)"
)  # of an append-only file

FileItem: TypeAlias = Item | Request
"""What a file holds: keys of a dump, or a write."""


@attrs.define
class _File:
    """An open file, as long as it was when it was opened."""

    path: Path
    file: BinaryIO
    size_bytes: int

    def starts_with(self, words: tuple[bytes, ...], at: int = 0) -> bool:
        return os.pread(self.file.fileno(), max(map(len, words)), at).startswith(words)

    def read_chunks(self) -> Iterator[bytes]:
        at = 0
        while at < self.size_bytes:
            piece = os.pread(self.file.fileno(), min(_CHUNK_BYTES, self.size_bytes - at), at)
            if not piece:
                return  # it was made shorter
            at += len(piece)
            yield piece


class DataFiles:
    """All that redis-server would load, given a file or a folder.

    Raises:
        Failed: something is missing.
        OSError: a file cannot be read.
    """

    def __init__(self, path: Path) -> None:
        self.read_bytes = 0
        self.notes: list[str] = []  # what was left out of the end, as redis-server would
        paths, self._has_manifest = _find_files(path)
        with ExitStack() as opened:
            self._files = [_open(one, opened) for one in paths]
            self._exit_stack = opened.pop_all()
        self.size_bytes = sum([file.size_bytes for file in self._files])

    def close(self) -> None:
        """Close all files."""
        self._exit_stack.close()

    def read(self, *, was_checked: bool = False) -> Iterator[FileItem]:
        """Read everything, in the order in which it was written.

        Raises:
            Failed: a file is damaged; the message names the place.
        """
        self.read_bytes = 0
        self.notes.clear()
        for file in self._files:
            is_last = file is self._files[-1]
            try:
                yield from self._read_file(file, is_last=is_last, was_checked=was_checked)
            except MalformedRdb as malformed:
                raise Failed(
                    f"{file.path} is damaged, and nothing of it was taken: {malformed}"
                ) from malformed

    def _read_file(self, file: _File, *, is_last: bool, was_checked: bool) -> Iterator[FileItem]:
        pieces = self._count_read_bytes(file.read_chunks())
        source = RdbInput(pieces, is_checksum_verified=was_checked)
        if file.starts_with(_RDB_MAGICS):
            yield from read_dump(source)
            if source.aux_fields.get(b"aof-base") == b"1" and not self._has_manifest:
                raise Failed(
                    f"{file.path} is only the first part of an append-only file: name the folder"
                    " that also holds the later writes and the manifest"
                )
        if source.offset == file.size_bytes:
            return
        if not file.starts_with(_AOF_PREFIXES, source.offset):
            raise MalformedRdb(
                f"it goes on at byte {source.offset} after its end"
                if source.offset
                else "it is neither a dump of Redis nor an append-only file"
            )
        yield from self._read_writes(file, source, pieces, is_last=is_last)

    def _count_read_bytes(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        for piece in pieces:
            self.read_bytes += len(piece)
            yield piece

    def _read_writes(
        self, file: _File, source: RdbInput, pieces: Iterator[bytes], *, is_last: bool
    ) -> Iterator[Request]:
        """Read writes; a transaction counts once its end is there."""
        parser = RequestParser()
        transaction: list[Request] | None = None
        parser.feed(source.read_buffered())
        while True:
            while requests := parser.take(_REQUESTS_PER_BATCH):
                for request in requests:
                    match request[0].upper():
                        case b"MULTI":
                            transaction = []
                        case b"EXEC":
                            yield from transaction or ()
                            transaction = None
                        case _ if transaction is not None:
                            transaction.append(request)
                        case _:
                            yield request
            if parser.error is not None:
                raise MalformedRdb(f"it does not hold writes: {parser.error}")
            piece = next(pieces, None)
            if piece is None:
                break
            parser.feed(piece)
        if parser.buffered_bytes or transaction is not None:
            if not is_last:
                raise MalformedRdb("its last write is cut short, although another file follows")
            self.notes.append(f"{file.path} ends in the middle of a write, which is left out")


def _open(path: Path, opened: ExitStack) -> _File:
    file = opened.enter_context(path.open("rb"))
    return _File(path, file, os.fstat(file.fileno()).st_size)


def _find_files(path: Path) -> tuple[list[Path], bool]:
    """The files to be read, in their order, and whether a manifest says that these are all."""
    if path.is_dir():
        manifests = sorted(path.glob("*.manifest")) or sorted(path.glob("*/*.manifest"))
        if len(manifests) != 1:
            raise Failed(
                f"{path} has {len(manifests) or 'no'} manifests of an append-only file: name the"
                " dump.rdb, or one manifest"
            )
        return _read_manifest(manifests[0]), True
    if path.suffix == ".manifest":
        return _read_manifest(path), True
    if _AOF_PART_PATTERN.fullmatch(path.name):
        raise Failed(f"{path} is only a part of an append-only file: name its folder")
    return [path], False


def _read_manifest(manifest: Path) -> list[Path]:
    """The base and the increments that a manifest names; it also names files that are out of date."""
    bases: list[Path] = []
    increments: list[tuple[int, Path]] = []
    for line in manifest.read_text("utf-8", "surrogateescape").splitlines():
        if not line.strip() or line.startswith("#"):
            continue
        try:
            words = shlex.split(line)
            fields = dict(zip(words[::2], words[1::2], strict=True))
            path = manifest.parent / fields["file"]
            number, kind = int(fields["seq"]), fields["type"]
        except (KeyError, ValueError) as error:
            raise Failed(f"{manifest} has a line that Redis does not write: {line!r}") from error
        if kind == "b":
            bases.append(path)
        elif kind == "i":
            increments.append((number, path))
    if len(bases) > 1 or not (bases or increments):
        raise Failed(f"{manifest} names {len(bases)} bases, and {len(increments)} increments")
    return bases + [path for _, path in sorted(increments)]
