"""`leto export`: write all keys of a running cluster to an RDB file that redis-server can load.

The data is fetched like a backup (see `leto_adapters.commands.backup`), but the nodes encode it
with `leto.kv.rdb`. Use it to migrate back to Redis, or with tools that analyze RDB files.
"""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from leto.kv.rdb import ChunkedCollection, Key, RdbInput, read_dump
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.resp.quoting import quote_arg
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup import describe_backup, fetch_backup
from leto_adapters.commands.backup_file import Description, atomic_write

LISTED_KEYS_MAX: Final = 20

_CHUNK_BYTES: Final = 1 << 20
# In INFO keyspace: the number of hashes with expiring fields.
_SUBEXPIRY_FIELD: Final = ",subexpiry="


def main(arguments: Sequence[str]) -> int:
    """Run `leto export`; return 0 once the file has been written."""
    parser = subcommand.Parser("export")
    parser.add_path(
        "file",
        "file to write; an old file is replaced only when the new one is complete. With several shards, each"
        " shard gets a file with its slots in the name",
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)

    def write_files(
        descriptions: Sequence[Description], chunks: Iterator[tuple[int, bytes]]
    ) -> int:
        """Write each shard's chunks to its own RDB file, print a summary, and return 0."""
        paths = [options.file]
        if "slots" in descriptions[0]:  # one file per shard, as with the masters of Redis Cluster
            paths = [
                options.file.with_stem(f"{options.file.stem}.{description['slots']}")
                for description in descriptions
            ]
        with ExitStack() as stack:
            files = [stack.enter_context(atomic_write(path)) for path in paths]
            for shard_index, chunk in chunks:
                files[shard_index][0].write(chunk)
            if len(files) > 1 or _has_expiring_fields(options):
                for file, temporary_path in files:
                    file.flush()
                    _warn_about_expiring_fields(temporary_path)
        for path, description in zip(paths, descriptions, strict=True):
            print(
                f"{path}: {describe_backup(description)}; {path.stat().st_size} bytes. Users are not in it"
            )
        return 0

    return subcommand.run("export", lambda: fetch_backup(options, write_files, is_dump=True))


def _has_expiring_fields(options: Namespace) -> bool:
    """Return whether the addressed node's INFO reports any hash with expiring fields.

    INFO has a line for each database, such as `db0:keys=5,...,subexpiry=2`, where `subexpiry`
    counts these hashes.
    """
    with closing(
        subcommand.connect(options.address, subcommand.load_credentials(options))
    ) as client:
        info = subcommand.fetch_info(client)
    counts = [
        value.partition(_SUBEXPIRY_FIELD)[2] for name, value in info.items() if name[:2] == "db"
    ]
    return any(count not in {"", "0"} for count in counts)


def _warn_about_expiring_fields(path: Path) -> None:
    """Warn about hashes with expiring fields in an RDB file: Redis before 7.4 cannot load them."""
    names: list[str] = []
    count = 0
    with path.open("rb") as file:
        chunks = iter(lambda: file.read(_CHUNK_BYTES), b"")
        for item in read_dump(RdbInput(chunks, is_checksum_verified=True)):
            if not isinstance(item, Key) or not isinstance(item.value, ChunkedCollection):
                continue
            if item.value.collection_type is ExpiringHash:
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
