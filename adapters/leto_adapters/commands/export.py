"""`leto export`: one file with all keys of a running cluster, that redis-server loads.

Responsible for that file. It is fetched as a backup is (`leto_adapters.commands.backup`), in the form
that `leto.kv.rdb` writes: to go back to Redis, or for the tools that people have for its dumps.
"""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from leto.kv.rdb import Input, Key, Parts, read_dump
from leto.kv.types.expiring_hashes import ExpiringHash
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup import fetch
from leto_adapters.commands.backup_file import Description, written_aside
from leto_adapters.commands.subcommand import readable

NAMED_MAX: Final = 20

_PIECE_BYTES: Final = 1 << 20
_EXPIRING: Final = ",subexpiry="  # in INFO, and behind it how many hashes have fields that expire


def main(arguments: Sequence[str]) -> int:
    """Write a dump; 0 if the file is there."""
    parser = subcommand.Parser("export")
    parser.add_argument(
        "file",
        type=Path,
        metavar="FILE",
        help="file to write; an old file is replaced only when the new one is complete",
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)

    def write(description: Description, pieces: Iterator[bytes]) -> int:
        size_bytes = 0
        with written_aside(options.file) as (file, aside):
            for piece in pieces:
                size_bytes += file.write(piece)
            if _has_expiring_fields(options):
                file.flush()
                _name_newer(aside)
        print(
            f"{options.file}: {description['keys']} keys as of entry {description['index']}, from"
            f" {description['node']}; {size_bytes} bytes. Users are not in it"
        )
        return 0

    return subcommand.run("export", lambda: fetch(options, write, is_dump=True))


def _has_expiring_fields(options: Namespace) -> bool:
    with closing(subcommand.connect(options.address, subcommand.access_from(options))) as client:
        told = subcommand.information(client)
    counts = [value.partition(_EXPIRING)[2] for name, value in told.items() if name[:2] == "db"]
    return any(count not in {"", "0"} for count in counts)


def _name_newer(path: Path) -> None:
    """Name the keys of a dump that older servers cannot load."""
    names: list[str] = []
    count = 0
    with path.open("rb") as file:
        pieces = iter(lambda: file.read(_PIECE_BYTES), b"")
        for item in read_dump(Input(pieces, was_checked=True)):
            if not isinstance(item, Key) or not isinstance(item.value, Parts):
                continue
            if item.value.kind is ExpiringHash:
                count += 1
                if count <= NAMED_MAX:
                    names.append(readable(item.name))
    if count:
        more = f" and {count - NAMED_MAX} more" if count > NAMED_MAX else ""
        print(
            "only Redis 7.4 and newer can load this file, since fields of these hashes expire:"
            f" {', '.join(names)}{more}",
            file=sys.stderr,
        )
