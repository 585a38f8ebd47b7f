"""`leto export`: one file with all keys of a running cluster, that redis-server loads.

Responsible for that file. It is fetched as a backup is (`leto_adapters.commands.backup`), in the form
that `leto.kv.rdb` writes: to go back to Redis, or for the tools that people have for its dumps.
"""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from leto.kv.rdb import ChunkedCollection, Key, RdbInput, read_dump
from leto.kv.types.expiring_hashes import ExpiringHash
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup import describe_backup, fetch_backup
from leto_adapters.commands.backup_file import Description, atomic_write
from leto_adapters.commands.subcommand import quote_arg

LISTED_KEYS_MAX: Final = 20

_CHUNK_BYTES: Final = 1 << 20
_SUBEXPIRY_FIELD: Final = (
    ",subexpiry="  # in INFO, and behind it how many hashes have fields that expire
)


def main(arguments: Sequence[str]) -> int:
    """Write a dump; 0 if the file is there."""
    parser = subcommand.Parser("export")
    parser.add_path(
        "file",
        "file to write; an old file is replaced only when the new one is complete. With several groups, each"
        " group gets a file with its slots in the name",
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)

    def write(descriptions: Sequence[Description], pieces: Iterator[tuple[int, bytes]]) -> int:
        paths = [options.file]
        if len(descriptions) > 1:  # as in Redis Cluster, where each master has a dump of its own
            paths = [
                options.file.with_stem(f"{options.file.stem}.{one['slots']}")
                for one in descriptions
            ]
        with ExitStack() as stack:
            files = [stack.enter_context(atomic_write(path)) for path in paths]
            for number, piece in pieces:
                files[number][0].write(piece)
            if len(files) > 1 or _has_expiring_fields(options):
                for file, aside in files:
                    file.flush()
                    _warn_about_expiring_fields(aside)
        for path, description in zip(paths, descriptions, strict=True):
            print(
                f"{path}: {describe_backup(description)}; {path.stat().st_size} bytes. Users are not in it"
            )
        return 0

    return subcommand.run("export", lambda: fetch_backup(options, write, is_dump=True))


def _has_expiring_fields(options: Namespace) -> bool:
    with closing(
        subcommand.connect(options.address, subcommand.load_credentials(options))
    ) as client:
        told = subcommand.fetch_info(client)
    counts = [
        value.partition(_SUBEXPIRY_FIELD)[2] for name, value in told.items() if name[:2] == "db"
    ]
    return any(count not in {"", "0"} for count in counts)


def _warn_about_expiring_fields(path: Path) -> None:
    """Name the keys of a dump that older servers cannot load."""
    names: list[str] = []
    count = 0
    with path.open("rb") as file:
        pieces = iter(lambda: file.read(_CHUNK_BYTES), b"")
        for item in read_dump(RdbInput(pieces, is_checksum_verified=True)):
            if not isinstance(item, Key) or not isinstance(item.value, ChunkedCollection):
                continue
            if item.value.kind is ExpiringHash:
                count += 1
                if count <= LISTED_KEYS_MAX:
                    names.append(quote_arg(item.name))
    if count:
        more = f" and {count - LISTED_KEYS_MAX} more" if count > LISTED_KEYS_MAX else ""
        print(
            "only Redis 7.4 and newer can load this file, since fields of these hashes expire:"
            f" {', '.join(names)}{more}",
            file=sys.stderr,
        )
