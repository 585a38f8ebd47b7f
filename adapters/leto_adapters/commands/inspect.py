"""`leto inspect`: print the log entries of a stopped node, or of an archive.

Client data is escaped, so it cannot inject control sequences into the terminal. Times are those
that `leto restore --before` compares with; see `leto.archive.replay`.
"""

import json
import os
import struct
import sys
import zlib
from argparse import Namespace
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import TypeAlias

from leto.archive.replay import correction_after
from leto.kv import KeyValueMachine
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry
from leto.raft.types import Index
from leto.resp import Request
from leto.resp.quoting import quote_arg
from leto.server.log.entries import decode_entry_requests, decode_stamp
from leto.server.program.effects.requests import OUTCOMES, decode_outcomes
from leto.server.program.session_machine import CALL
from leto.wal import Corrupt, Recovered
from leto_adapters.archive.folders import Damage, Folder, OnDamage, find_folders, format_time
from leto_adapters.archive.verification import find_lost_end
from leto_adapters.commands import subcommand
from leto_adapters.database.storage.commits import PAGES_PER_PART, CommitPart
from leto_adapters.errors import Failed
from leto_adapters.stored_files.stored_node import (
    describe_damage,
    open_stopped_directory,
    read_log,
    read_snapshot,
)

_CorrectedEntries: TypeAlias = Iterator[tuple[Entry, int]]
"""Entries, each with the offset in milliseconds from its timestamp to Unix time."""


def main(arguments: Sequence[str]) -> int:
    """Run `leto inspect`; return 0 if the log is intact."""
    parser = subcommand.Parser("inspect")
    parser.add_path("path", "data directory of a stopped node, or an archive", "DIR")
    parser.add_argument(
        "--from", dest="first", type=int, default=1, metavar="INDEX", help="first entry"
    )
    parser.add_argument("--to", type=int, metavar="INDEX", help="last entry")
    parser.add_argument(
        "--find",
        type=lambda text: os.fsencode(text).lower(),
        default=b"",
        metavar="TEXT",
        help=(
            "print only requests that contain this text, ignoring case; transactions, the"
            " writes of scripts and the pages of a database are searched too"
        ),
    )
    parser.add_switch("--json", "print a line of JSON for each entry")
    options = parser.parse_args(arguments)

    def print_logs() -> int:
        """Print the log of each folder if the path is an archive, or else the node's log."""
        folders = find_folders(options.path)
        damage: list[Damage] = []
        for folder in folders:
            print(f"{folder.path}:", file=sys.stderr, flush=True)
            _print_entries(_read_archived_entries(folder, options.first, damage.append), options)
        if damage:
            raise Failed("; ".join(map(str, damage)))
        if not folders:
            _print_entries(_read_stored_entries(options), options)
        return 0

    return subcommand.run("inspect", print_logs)


def _read_archived_entries(
    folder: Folder, first_index: Index, on_damage: OnDamage
) -> _CorrectedEntries:
    """Yield the entries of an archive's folder from `first_index` on, and report any gaps.

    Each entry is paired with its clock correction: the offset in milliseconds from its timestamp to
    Unix time. Entries can change that offset, and each batch records its final value.
    """
    record = folder.read_record()  # first, so that the files are at least as new
    last_index, correction_ms = 0, 0
    for batch in folder.read_batches(first_index - 1, on_damage):
        batch_index = batch.entries[0].id.index
        # An embedded node measures the offset, and has no entries that set it.
        is_constant = all(
            correction_after(entry, correction_ms) == correction_ms for entry in batch.entries
        )
        if is_constant or batch_index > last_index + 1:
            correction_ms = batch.correction_ms
        if 0 < last_index < batch_index - 1:
            gap_text = f"the entries {last_index + 1} to {batch_index - 1} are missing"
            print(gap_text, file=sys.stderr, flush=True)
        for entry in batch.entries:
            if entry.id.index > last_index:
                yield entry, correction_ms
                last_index, correction_ms = entry.id.index, correction_after(entry, correction_ms)
        correction_ms = batch.correction_ms
    last_index = max(last_index, first_index - 1)
    if lost_end := find_lost_end(folder, folder.read_catalog(), record, last_index):
        on_damage(lost_end)


def _read_stored_entries(options: Namespace) -> _CorrectedEntries:
    """Yield the entries in a data directory; then raise `Failed` if the log is corrupt.

    Each entry is paired with its clock correction: the offset in milliseconds from its timestamp to
    Unix time. The snapshot has the initial offset, and entries can change it.
    """
    with open_stopped_directory(options.path) as directory:
        log = read_log(directory)
        head = log.outcome.head if isinstance(log.outcome, Recovered) else None
        snapshot = None if head is None else head.snapshot
        machine = None if snapshot is None else read_snapshot(directory, snapshot)
    correction_ms = machine.correction_ms if isinstance(machine, KeyValueMachine) else 0
    for entry in log.entries:
        yield entry, correction_ms
        correction_ms = correction_after(entry, correction_ms)
    if isinstance(log.outcome, Corrupt):
        raise Failed(describe_damage(options.path, log.outcome))


def _print_entries(entries: _CorrectedEntries, options: Namespace) -> None:
    """Print the entries that `--from`, `--to` and `--find` select.

    `correction_ms` is the offset from an entry's timestamp to Unix time.
    """
    for entry, correction_ms in entries:
        is_in_range = options.first <= entry.id.index and (
            options.to is None or entry.id.index <= options.to
        )
        if not is_in_range or (options.find and not _matching_requests(entry, options.find)):
            continue
        if options.json:
            print(json.dumps(entry_to_json(entry, correction_ms)))
        else:
            print("\n".join(format_entry(entry, correction_ms, options.find)))
    sys.stdout.flush()


def entry_to_json(entry: Entry, correction_ms: int = 0) -> Mapping[str, object]:
    r"""Convert a log entry to JSON data. Bytes that are not UTF-8 are escaped, as in `\xff`.

    `correction_ms` is the offset from the entry's timestamp to Unix time.
    """
    fields: dict[str, object] = {"index": entry.id.index, "term": entry.id.term}
    match entry.payload:
        case Command(data=data):
            fields["unix_ms"] = decode_stamp(data) + correction_ms
            fields["requests"] = [
                [_decode_arg(arg) for arg in request] for request in decode_entry_requests(data)
            ]
        case Configuration() as configuration:
            fields["members"] = [
                {"name": member.name, "role": member.role.value, "address": member.address}
                for member in configuration.members
            ]
        case _:
            pass  # a new leader's no-op entry
    return fields


def format_entry(entry: Entry, correction_ms: int = 0, search_text: bytes = b"") -> Iterator[str]:
    """Format a log entry as text: index, term, time and arguments of each matching request.

    An entry without requests only advances the cluster's clock, and is shown as "time passes".
    `correction_ms` is the offset from the entry's timestamp to Unix time.
    """
    prefix = f"{entry.id.index} {entry.id.term}"
    match entry.payload:
        case Command(data=data):
            time = format_time(decode_stamp(data) + correction_ms)
            for request in _matching_requests(entry, search_text) or [(b"time", b"passes")]:
                yield f"{prefix} {time} {_format_request(request)}"
        case Configuration() as configuration:
            members = [
                f"{member.name}={member.role.value}@{member.address}"
                for member in configuration.members
            ]
            yield f"{prefix} members: {' '.join(members)}"
        case _:
            yield f"{prefix} no-op of a new leader"


def _matching_requests(entry: Entry, search_text: bytes) -> list[Request]:
    """Return the entry's requests that have the lower-case `search_text` in an argument."""
    if not isinstance(entry.payload, Command):
        return []
    if CALL not in entry.payload.data and search_text not in entry.payload.data.lower():
        return []
    return [
        request
        for request in decode_entry_requests(entry.payload.data)
        if any(search_text in text.lower() for text in _searchable_texts(request))
    ]


def _searchable_texts(request: Request) -> Iterable[bytes]:
    part = _decode_commit(request)
    return request if part is None or not part.pages else part.pages.values()


def _format_request(request: Request) -> str:
    """Return a request's arguments, or a summary if they are the pages of a database."""
    if request[0] == OUTCOMES:  # the calls first, and then the result and the changes of each
        outcomes = decode_outcomes(request)
        calls, responses, effects = outcomes.calls, outcomes.responses, outcomes.effects
        request = *calls, b"->", *chain.from_iterable(zip(responses, effects, strict=True))
    part = _decode_commit(request)
    if part is None:
        return " ".join(map(quote_arg, request))
    if not part.is_last:
        return f"part {part.part_number + 1} of version {part.base_number + 1}"
    page_count = part.part_number * PAGES_PER_PART + len(part.pages)
    return f"commit of version {part.base_number + 1}: {page_count} pages"


def _decode_commit(request: Request) -> CommitPart | None:
    """Return the pages in a request of the replicated database, or None for any other request."""
    try:
        return CommitPart.decode(request[-1]) if request[0] == CALL else None
    except ValueError, zlib.error, struct.error:
        return None


def _decode_arg(arg: bytes) -> str:
    return arg.decode("utf-8", "backslashreplace")
