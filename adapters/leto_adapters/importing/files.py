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

from leto.kv.rdb import Input, Item, Malformed, read_dump
from leto.resp import Request, RequestParser
from leto_adapters.commands.subcommand import Failed

_PIECE_BYTES: Final = 1 << 20
_REQUESTS_AT_ONCE: Final = 1_000
_DUMPS: Final = (b"REDIS", b"VALKEY")  # how a dump begins
_WRITES: Final = (b"*", b"#")  # how a file of writes does
_PART: Final = re.compile(r".+\.\d+\.(base\.rdb|base\.aof|incr\.aof)")  # of an append-only file

Found: TypeAlias = Item | Request
"""What a file holds: keys of a dump, or a write."""


@attrs.define
class _File:
    """An open file, as long as it was when it was opened."""

    path: Path
    file: BinaryIO
    size_bytes: int

    def starts_with(self, words: tuple[bytes, ...], at: int = 0) -> bool:
        return os.pread(self.file.fileno(), max(map(len, words)), at).startswith(words)

    def pieces(self) -> Iterator[bytes]:
        at = 0
        while at < self.size_bytes:
            piece = os.pread(self.file.fileno(), min(_PIECE_BYTES, self.size_bytes - at), at)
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
        paths, self._is_whole = _files_of(path)
        with ExitStack() as opened:
            self._files = [_open(one, opened) for one in paths]
            self._opened = opened.pop_all()
        self.size_bytes = sum([file.size_bytes for file in self._files])

    def close(self) -> None:
        """Close all files."""
        self._opened.close()

    def read(self, *, was_checked: bool = False) -> Iterator[Found]:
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
            except Malformed as malformed:
                raise Failed(
                    f"{file.path} is damaged, and nothing of it was taken: {malformed}"
                ) from malformed

    def _read_file(self, file: _File, *, is_last: bool, was_checked: bool) -> Iterator[Found]:
        pieces = self._counted(file.pieces())
        source = Input(pieces, was_checked=was_checked)
        if file.starts_with(_DUMPS):
            yield from read_dump(source)
            if source.about.get(b"aof-base") == b"1" and not self._is_whole:
                raise Failed(
                    f"{file.path} is only the first part of an append-only file: name the folder"
                    " that also holds the later writes and the manifest"
                )
        if source.place == file.size_bytes:
            return
        if not file.starts_with(_WRITES, source.place):
            raise Malformed(
                f"it goes on at byte {source.place} after its end"
                if source.place
                else "it is neither a dump of Redis nor an append-only file"
            )
        yield from self._read_writes(file, source, pieces, is_last=is_last)

    def _counted(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        for piece in pieces:
            self.read_bytes += len(piece)
            yield piece

    def _read_writes(
        self, file: _File, source: Input, pieces: Iterator[bytes], *, is_last: bool
    ) -> Iterator[Request]:
        """Read writes; a transaction counts once its end is there."""
        parser = RequestParser()
        transaction: list[Request] | None = None
        parser.feed(source.rest())
        while True:
            while requests := parser.take(_REQUESTS_AT_ONCE):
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
                raise Malformed(f"it does not hold writes: {parser.error}")
            piece = next(pieces, None)
            if piece is None:
                break
            parser.feed(piece)
        if parser.buffered_bytes or transaction is not None:
            if not is_last:
                raise Malformed("its last write is cut short, although another file follows")
            self.notes.append(f"{file.path} ends in the middle of a write, which is left out")


def _open(path: Path, opened: ExitStack) -> _File:
    file = opened.enter_context(path.open("rb"))
    return _File(path, file, os.fstat(file.fileno()).st_size)


def _files_of(path: Path) -> tuple[list[Path], bool]:
    """The files to be read, in their order, and whether a manifest says that these are all."""
    if path.is_dir():
        manifests = sorted(path.glob("*.manifest")) or sorted(path.glob("*/*.manifest"))
        if len(manifests) != 1:
            raise Failed(
                f"{path} has {len(manifests) or 'no'} manifests of an append-only file: name the"
                " dump.rdb, or one manifest"
            )
        return _named_in(manifests[0]), True
    if path.suffix == ".manifest":
        return _named_in(path), True
    if _PART.fullmatch(path.name):
        raise Failed(f"{path} is only a part of an append-only file: name its folder")
    return [path], False


def _named_in(manifest: Path) -> list[Path]:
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
