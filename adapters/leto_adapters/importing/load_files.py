"""`leto import FILE`: import RDB or append-only files into a cluster.

The files are read twice. The first pass only validates them, so nothing is imported from a corrupt
file, and unsupported data is skipped only if the operator allows it.
"""

import time
from collections.abc import Iterator
from itertools import islice
from typing import Final

from leto.kv import DATABASE_COUNT, command_for
from leto.kv.rdb import Key, StringBatch, Unsupported
from leto.resp import ErrorReply, Request
from leto.resp.quoting import quote_arg
from leto_adapters.errors import Failed
from leto_adapters.importing.dumps import DumpWriter
from leto_adapters.importing.files import DataFiles, FileItem
from leto_adapters.importing.report import DATABASE_TOO_HIGH_REASON, Report
from leto_adapters.importing.settings import print_advice_for_files
from leto_adapters.importing.target import Target
from leto_adapters.importing.writes import WriteTranslator

LISTED_KEYS_MAX: Final = 20

_PROGRESS_EVERY_ITEMS: Final = 1_000


def check_files(files: DataFiles, report: Report, *, skips_unknown: bool) -> bool:
    """Validate the files, and return whether they contain AOF commands.

    Raises:
        Failed: A file is corrupt, or has unsupported data and `skips_unknown` is false.
    """
    aof_translator = WriteTranslator()
    has_writes = False
    unsupported: dict[str, str] = {}
    for index, item in enumerate(files.read()):
        if index % _PROGRESS_EVERY_ITEMS == 0:
            report.print_progress(f"reading: {100 * files.read_bytes // files.size_bytes} %")
        has_writes = has_writes or isinstance(item, tuple)
        for name, database, reason in _find_unsupported(item, aof_translator):
            database_text = "" if database is None else f" in database {database}"
            unsupported.setdefault(f"{quote_arg(name)}{database_text}", reason)
    if unsupported and not skips_unknown:
        for key_text, reason in islice(unsupported.items(), LISTED_KEYS_MAX):
            report.print_message(f"cannot import {key_text}: {reason}")
        if len(unsupported) > LISTED_KEYS_MAX:
            report.print_message(f"cannot import {len(unsupported) - LISTED_KEYS_MAX} more keys")
        raise Failed("nothing was imported: use --skip-unknown to import everything else")
    return has_writes


def _find_unsupported(
    item: FileItem, aof_translator: WriteTranslator
) -> Iterator[tuple[bytes, int | None, str]]:
    """Yield (key, database, reason) for each part of `item` that Leto cannot import.

    An item that is a tuple is an AOF command; `aof_translator` tracks the database that it applies
    to. The command is only checked, so it is translated with a dummy timestamp of 0.
    `DATABASE_TOO_HIGH_REASON` is the reason for a database number that is too high for Leto.
    """
    match item:
        case Unsupported():
            yield item.name, item.database, item.reason
        case StringBatch() if item.database >= DATABASE_COUNT:
            for key in item.key_names():
                yield key, item.database, DATABASE_TOO_HIGH_REASON
        case Key() if item.database >= DATABASE_COUNT:
            yield item.name, item.database, DATABASE_TOO_HIGH_REASON
        case tuple():
            for write in aof_translator.translate(item, 0):
                reason = _check_write(write, aof_translator.database)
                if reason is not None:
                    yield write[1] if len(write) > 1 else write[0], aof_translator.database, reason


def _check_write(write: Request, database: int) -> str | None:
    """Return why Leto would reject an AOF command, or None if it supports the command."""
    if database >= DATABASE_COUNT:
        return DATABASE_TOO_HIGH_REASON
    command = command_for(write)
    return command.message if isinstance(command, ErrorReply) else None


def write_files(files: DataFiles, target: Target, report: Report, *, has_writes: bool) -> None:
    """Write the contents of validated files to the cluster.

    `has_writes` means that the files contain AOF commands, which are the items that are tuples.
    These assume the files' own keys, so the cluster is emptied first. Expiry is then paused until
    the end, because a later command may extend a key's TTL.
    """
    if has_writes:
        target.delete_all_keys()
    rdb_writer, aof_translator = DumpWriter(target, report), WriteTranslator()
    for index, item in enumerate(files.read(was_checked=True)):
        if has_writes:
            target.pause_expiry()
        if isinstance(item, tuple):
            rdb_writer.flush()
            aof_translator.replay(item, time.time_ns() // 1_000_000, target, report)
            report.write_count += 1
        else:
            rdb_writer.write(item)
        if index % _PROGRESS_EVERY_ITEMS == 0:
            report.print_progress(
                f"{report.key_count} keys, {100 * files.read_bytes // files.size_bytes} %"
            )
    rdb_writer.flush()
    if has_writes:
        target.resume_expiry()
    target.flush()
    for note in files.notes:
        report.print_message(note)
    print_advice_for_files(target, report)
