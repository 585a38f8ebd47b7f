"""`leto export`: write all keys of a running cluster to an RDB file that redis-server can load.

The data is fetched like a backup (see `leto_adapters.commands.backup`), but the nodes encode it
with `leto.kv.rdb`. Use it to migrate back to Redis or Valkey, or with tools that analyze RDB files.
With `--from`, `leto_adapters.commands.databases` writes a SQLite file instead.
"""

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import Final

from leto.archive.replay import Cutoff
from leto.kv.rdb import ChunkedCollection, Key, RdbDialect, RdbInput, read_dump
from leto.kv.rdb.packed import AMBIGUOUS_STRING_SIZES
from leto.kv.rdb.values import EXPIRING_HASH, STREAM, STREAM_WITH_PRODUCERS, STREAM_WITH_RELEASED
from leto.kv.types.streams.value import decode_entry_fields, encode_entry_part
from leto.resp.quoting import quote_arg
from leto_adapters.commands import subcommand
from leto_adapters.commands.backup import describe_backup, fetch_backup
from leto_adapters.commands.databases import export_sqlite
from leto_adapters.commands.restore_flags import add_cutoff_flags, add_history_flag
from leto_adapters.restoring.selection import Selection
from leto_adapters.stored_files.atomic import atomic_write
from leto_adapters.stored_files.backup_file import Description

LISTED_KEYS_MAX: Final = 20

_CHUNK_BYTES: Final = 1 << 20
_BACKUP_OPTIONS: Final = {
    RdbDialect.REDIS: "RDB",
    RdbDialect.REDIS_7: "RDB-REDIS-7",
    RdbDialect.REDIS_8_8: "RDB-REDIS-8.8",
    RdbDialect.VALKEY: "RDB-VALKEY",
}
_STREAM_REMEDY: Final = "For other servers, use --format redis-7 or --format valkey"
_WARNINGS_BY_TYPE: Final = {
    EXPIRING_HASH: (
        "only Redis 7.4 and newer can load this file, since these hashes use field expiry",
        "For Valkey 9, use --format valkey",
    ),
    STREAM_WITH_PRODUCERS: (
        "only Redis 8.6 and newer can load this file, since these streams use XADD IDMP",
        _STREAM_REMEDY,
    ),
    STREAM_WITH_RELEASED: (
        "only Redis 8.8 and newer can load this file, since these streams use XNACK",
        _STREAM_REMEDY,
    ),
}
_AMBIGUOUS_SIZE_WARNING: Final = (
    "Redis 8.8 and Valkey 9.1 would crash on values of an unusual size in these streams",
    "For these servers, use --format redis-8.8 or --format valkey",
)
_AMBIGUOUS_BYTES_MIN: Final = min(AMBIGUOUS_STRING_SIZES)
_STREAM_ENTRY_PREFIX: Final = encode_entry_part(b"")
_STREAM_STATE_NOTE: Final = (
    "this format omits the idempotent ids that XADD IDMP has recorded. Entries that XNACK has"
    " released are assigned to a consumer with an empty name"
)


def main(arguments: Sequence[str]) -> int:
    """Run `leto export`; return 0 once the file has been written."""
    parser = subcommand.Parser("export")
    parser.add_path(
        "file",
        "file to write; an old file is replaced only when the new one is complete. With several shards, each"
        " shard gets a file with its slots in the name",
    )
    parser.add_argument(
        "--format",
        choices=[rdb_format.value for rdb_format in RdbDialect],
        default=RdbDialect.REDIS.value,
        help="the file's format. Choose redis for Redis up to 8.6, redis-8.8 for Redis 8.8 or"
        " newer, redis-7 for Redis 7 or Valkey 8, and valkey for Valkey 9. The default is redis."
        " The formats redis-7 and valkey leave out some details of streams",
    )
    parser.add_argument(
        "--from",
        dest="sources",
        type=Path,
        action="append",
        metavar="PATH",
        help="write the replicated SQLite database to an ordinary SQLite file instead. PATH is an"
        " archive, a backup, or a data directory, whose node may be running. Repeat the flag to"
        " replay a log from a backup",
    )
    add_cutoff_flags(parser)
    add_history_flag(parser)
    parser.add_switch("--accept-loss", "if the log does not reach the moment, use an earlier state")
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)
    selection = Selection(
        paths=options.sources or (),
        cutoff=Cutoff(index=options.before_index, unix_ms=options.before),
        history_names=options.history,
        is_loss_accepted=options.accept_loss,
    )
    if selection.paths:
        return subcommand.run("export", lambda: export_sqlite(selection, options.file))
    if selection.cutoff.is_set or selection.history_names or selection.is_loss_accepted:
        parser.error("a past moment needs --from, with an archive")
    rdb_format = RdbDialect(options.format)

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
            if rdb_format in {RdbDialect.REDIS, RdbDialect.REDIS_7}:
                for file, temporary_path in files:
                    file.flush()
                    _warn_about_incompatible_keys(temporary_path)
        if rdb_format in {RdbDialect.REDIS_7, RdbDialect.VALKEY}:
            print(_STREAM_STATE_NOTE, file=sys.stderr)
        for path, description in zip(paths, descriptions, strict=True):
            print(
                f"{path}: {describe_backup(description)}; {path.stat().st_size} bytes. The file contains no users"
            )
        return 0

    return subcommand.run(
        "export", lambda: fetch_backup(options, write_files, rdb_option=_BACKUP_OPTIONS[rdb_format])
    )


def _warn_about_incompatible_keys(path: Path) -> None:
    """Print which keys of an RDB file some releases of Redis cannot load, and what to do."""
    counts: Counter[tuple[str, str]] = Counter()
    key_names_by_warning: dict[tuple[str, str], list[str]] = {}
    with path.open("rb") as file:
        chunks = iter(lambda: file.read(_CHUNK_BYTES), b"")
        for item in read_dump(RdbInput(chunks, is_checksum_verified=True)):
            if not isinstance(item, Key) or not isinstance(item.value, ChunkedCollection):
                continue
            for warning in _warnings_for(item.value):
                counts[warning] += 1
                if counts[warning] <= LISTED_KEYS_MAX:
                    key_names_by_warning.setdefault(warning, []).append(quote_arg(item.name))
    for (problem, remedy), key_names in key_names_by_warning.items():
        unlisted_count = counts[problem, remedy] - len(key_names)
        unlisted_text = f" and {unlisted_count} more" if unlisted_count else ""
        print(f"{problem}: {', '.join(key_names)}{unlisted_text}. {remedy}", file=sys.stderr)


def _warnings_for(collection: ChunkedCollection) -> Iterator[tuple[str, str]]:
    """Yield a problem and its remedy for each reason why some server cannot load a value.

    The reasons are an RDB type that only newer releases know, and a stream entry with a string of a
    size that crashes certain releases (`AMBIGUOUS_STRING_SIZES`).
    """
    rdb_type = collection.rdb_type
    if rdb_type is not None and rdb_type in _WARNINGS_BY_TYPE:
        yield _WARNINGS_BY_TYPE[rdb_type]
    if rdb_type in {STREAM, STREAM_WITH_PRODUCERS} and any(
        len(string) in AMBIGUOUS_STRING_SIZES
        for part in chain.from_iterable(collection.chunks)
        if len(part) > _AMBIGUOUS_BYTES_MIN and part.startswith(_STREAM_ENTRY_PREFIX)
        for string in decode_entry_fields(part.removeprefix(_STREAM_ENTRY_PREFIX))
    ):
        yield _AMBIGUOUS_SIZE_WARNING
