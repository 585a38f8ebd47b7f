"""`leto import FILE`: what the files of a redis-server hold, written into a cluster.

Responsible for reading everything before anything is written: nothing of a damaged file is taken, and
what Leto does not know is taken only in part if the operator agrees.
"""

import time
from collections.abc import Iterator
from itertools import islice
from typing import Final

from leto.kv import DATABASE_COUNT, command_for
from leto.kv.rdb import Key, StringBatch, Unsupported
from leto.resp import ErrorReply, Request
from leto_adapters.commands.subcommand import Failed, quote_arg
from leto_adapters.importing.dumps import DumpWriter
from leto_adapters.importing.files import DataFiles, FileItem
from leto_adapters.importing.report import NO_DATABASE, Report
from leto_adapters.importing.target import Target
from leto_adapters.importing.writes import WriteStream

LISTED_KEYS_MAX: Final = 20

_PROGRESS_EVERY_ITEMS: Final = 1_000


def check_files(files: DataFiles, report: Report, *, skips_unknown: bool) -> bool:
    """Read everything, and tell if there are writes behind the keys.

    Raises:
        Failed: a file is damaged, or holds what Leto does not know, and --skip-unknown was not given.
    """
    stream = WriteStream()
    has_writes = False
    untaken: dict[str, str] = {}
    for number, found in enumerate(files.read()):
        if number % _PROGRESS_EVERY_ITEMS == 0:
            report.print_progress(f"reading: {100 * files.read_bytes // files.size_bytes} %")
        has_writes = has_writes or isinstance(found, tuple)
        for name, database, reason in _find_unsupported(found, stream):
            where = "" if database is None else f" in database {database}"
            untaken.setdefault(f"{quote_arg(name)}{where}", reason)
    if untaken and not skips_unknown:
        for what, reason in islice(untaken.items(), LISTED_KEYS_MAX):
            report.print_message(f"Leto cannot take {what}: {reason}")
        if len(untaken) > LISTED_KEYS_MAX:
            report.print_message(f"Leto cannot take {len(untaken) - LISTED_KEYS_MAX} more keys")
        raise Failed("nothing was written: say --skip-unknown to import the rest")
    return has_writes


def _find_unsupported(
    found: FileItem, stream: WriteStream
) -> Iterator[tuple[bytes, int | None, str]]:
    """What of this Leto cannot take, with the database and the reason."""
    match found:
        case Unsupported():
            yield found.name, found.database, found.reason
        case StringBatch() if found.database >= DATABASE_COUNT:
            for name in found.keys_and_values[::2]:
                yield name, found.database, NO_DATABASE
        case Key() if found.database >= DATABASE_COUNT:
            yield found.name, found.database, NO_DATABASE
        case tuple():
            write = stream.translate(found, 0)
            if write is not None:
                reason = _check_write(write, stream.database)
                if reason is not None:
                    yield write[1] if len(write) > 1 else write[0], stream.database, reason


def _check_write(write: Request, database: int) -> str | None:
    if database >= DATABASE_COUNT:
        return NO_DATABASE
    command = command_for(write)
    return command.message if isinstance(command, ErrorReply) else None


def write_files(files: DataFiles, target: Target, report: Report, *, has_writes: bool) -> None:
    """Write everything into the cluster.

    Writes belong to the keys that are in the files, so with them the cluster begins empty. No key
    expires until all writes are done: a later one may have renewed it.
    """
    if has_writes:
        target.write(0, b"*", (b"FLUSHALL",))
    writer, stream = DumpWriter(target, report), WriteStream()
    for number, found in enumerate(files.read(was_checked=True)):
        if has_writes:
            target.pause_expiry()
        if isinstance(found, tuple):
            writer.flush()
            stream.replay(found, time.time_ns() // 1_000_000, target, report)
            report.write_count += 1
        else:
            writer.write(found)
        if number % _PROGRESS_EVERY_ITEMS == 0:
            report.print_progress(
                f"{report.key_count} keys, {100 * files.read_bytes // files.size_bytes} %"
            )
    writer.flush()
    if has_writes:
        target.resume_expiry()
    target.flush()
    for note in files.notes:
        report.print_message(note)
