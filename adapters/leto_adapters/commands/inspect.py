"""`leto inspect`: print the log entries of a stopped node.

Client data is escaped, so it cannot inject control sequences into the terminal.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry
from leto.resp import Request, RequestParser
from leto.resp.quoting import quote_arg
from leto.server.log.entries import batch_spans, decode_stamp
from leto.wal import Corrupt
from leto_adapters.commands import subcommand
from leto_adapters.commands.stored_node import open_stopped_directory, read_log
from leto_adapters.commands.subcommand import Failed

_NO_LIMIT: Final = 1 << 30


def main(arguments: Sequence[str]) -> int:
    """Run `leto inspect`; return 0 if the log is intact."""
    parser = subcommand.Parser("inspect")
    parser.add_path("path", "data directory of a stopped node", "DIR")
    parser.add_argument("--from", type=int, default=1, metavar="INDEX", help="first entry")
    parser.add_argument("--to", type=int, metavar="INDEX", help="last entry")
    parser.add_switch("--json", "print a line of JSON for each entry")
    options = parser.parse_args(arguments)

    def print_entries() -> int:
        """Print the entries from `--from` to `--to`; then raise `Failed` if the log is corrupt."""
        with open_stopped_directory(options.path) as directory:
            log = read_log(directory)
        first, last = getattr(options, "from"), options.to
        for entry in log.entries:
            if first <= entry.id.index and (last is None or entry.id.index <= last):
                print(
                    json.dumps(entry_to_json(entry))
                    if options.json
                    else "\n".join(format_entry(entry))
                )
        if isinstance(log.outcome, Corrupt):
            raise Failed(f"{options.path} is damaged: {log.outcome}")
        return 0

    return subcommand.run("inspect", print_entries)


def entry_to_json(entry: Entry) -> Mapping[str, object]:
    r"""Convert a log entry to JSON data. Bytes that are not UTF-8 are escaped, as in `\xff`."""
    fields: dict[str, object] = {"index": entry.id.index, "term": entry.id.term}
    match entry.payload:
        case Command(data=data):
            fields["unix_ms"], requests = _decode_batch(data)
            fields["requests"] = [[_decode_arg(arg) for arg in request] for request in requests]
        case Configuration() as configuration:
            fields["members"] = [
                {"name": member.name, "role": member.role.value, "address": member.address}
                for member in configuration.members
            ]
        case _:
            pass  # a new leader's no-op entry
    return fields


def format_entry(entry: Entry) -> Iterator[str]:
    """Format a log entry as text, with one line per request: index, term, time and arguments.

    An entry without requests only advances the cluster's clock, and is shown as "time passes". The
    slice `[:-6]` removes the UTC offset `+00:00`, which `Z` replaces.
    """
    prefix = f"{entry.id.index} {entry.id.term}"
    match entry.payload:
        case Command(data=data):
            unix_ms, requests = _decode_batch(data)
            time = datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="milliseconds")
            for request in requests or [(b"time", b"passes")]:
                yield f"{prefix} {time[:-6]}Z {' '.join(map(quote_arg, request))}"
        case Configuration() as configuration:
            members = [
                f"{member.name}={member.role.value}@{member.address}"
                for member in configuration.members
            ]
            yield f"{prefix} members: {' '.join(members)}"
        case _:
            yield f"{prefix} a leader begins its term"


def _decode_batch(data: bytes) -> tuple[int, Sequence[Request]]:
    """Return the timestamp (Unix milliseconds) and the requests of a command entry's data.

    The data holds batches of RESP requests, and `batch_spans` yields the byte range of each.
    """
    parser = RequestParser()
    for _, _, start, end, _ in batch_spans(data):
        parser.feed(data[start:end])
    return decode_stamp(data), parser.take(_NO_LIMIT)


def _decode_arg(arg: bytes) -> str:
    return arg.decode("utf-8", "backslashreplace")
