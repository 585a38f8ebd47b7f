"""The counting of this node's reads for eviction, and their reports to the other nodes.

A read does not go through the log, so only the node that serves it knows of it. That node reports
it to all peers: to the leader, which chooses the victims, and to the followers, so that the next
leader has the same statistics. A report is a sample. It has a bounded size, and is not repeated if
it is lost.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from leto.kv import (
    TRANSACTION,
    Command,
    Kind,
    command_for,
    decode_requests,
    split_database,
    unwrap_envelope,
)
from leto.kv.commands.request_keys import keys_with_access
from leto.resp import Request
from leto.server.clients.connections import ClientConnection
from leto.server.log.pending import PendingReply
from leto.steps import ELEMENTS_AT_ONCE

# As in Redis, looking at a key with these commands does not count as using it.
_NO_TOUCH_COMMANDS: Final = frozenset(
    {"exists", "expiretime", "memory", "object", "pexpiretime", "pttl", "ttl", "type"}
)
_REPORT_BYTES_MAX: Final = 128 * 1024
_BYTES_PER_REPORTED_KEY: Final = 32  # beside its name; limits a report to 4,096 short keys
_READ_COUNT_MAX: Final = (1 << 32) - 1


def count_key_reads(completed: Sequence[PendingReply]) -> tuple[tuple[int, bytes, int], ...]:
    """Return (database index, key, number of reads) for the keys that these requests have read.

    The keys that a script declares count as read. For a very long request, only the first keys
    count. After CLIENT NO-TOUCH, only the TOUCH command counts.
    """
    read_counts: dict[tuple[int, bytes], int] = {}
    for pending in completed:
        client = pending.connection
        is_no_touch = isinstance(client, ClientConnection) and client.is_no_touch
        for request in pending.requests:
            for db_index, command, inner_request in _commands_in(request):
                if not is_no_touch or command.name == "touch":
                    for key in _keys_read(command, inner_request):
                        read_counts[db_index, key] = read_counts.get((db_index, key), 0) + 1
    return tuple([(db_index, key, count) for (db_index, key), count in read_counts.items()])


def _commands_in(request: Request) -> Iterator[tuple[int, Command, Request]]:
    """Yield (database index, command, request without prefixes) for each command in a request.

    A transaction, `TRANSACTION watched_keys commands`, yields up to `ELEMENTS_AT_ONCE` commands.
    """
    db_index, request = split_database(request)
    request = unwrap_envelope(request)
    if request[0] == TRANSACTION:
        for queued_request in islice(decode_requests(request[2]), ELEMENTS_AT_ONCE):
            yield from _commands_in(queued_request)
    elif isinstance(command := command_for(request), Command):
        yield db_index, command, request


def _keys_read(command: Command, request: Request) -> Sequence[bytes]:
    """Return the keys that a read or a script uses, for the eviction statistics.

    Writes return none, because the keyspace records those itself. At most `ELEMENTS_AT_ONCE` keys
    are returned, to bound the work.
    """
    if command.name in _NO_TOUCH_COMMANDS:
        return ()
    if command.kind is not Kind.READ and command.group != "scripting":
        return ()
    if command.subcommands or "movablekeys" in command.flags:
        is_short = len(request) <= ELEMENTS_AT_ONCE
        return [key for key, _ in keys_with_access(command, request) or ()] if is_short else ()
    return command.keys_of(request)[:ELEMENTS_AT_ONCE]


class UnreportedReads:
    """The reads that the next report will contain. When it is full, further keys are left out."""

    def __init__(self) -> None:
        self._read_counts: dict[tuple[int, bytes], int] = {}  # by database index and key
        self._size_bytes = 0

    def add(self, reads: tuple[tuple[int, bytes, int], ...]) -> None:
        """Add reads, given as (database index, key, number of reads), to the next report.

        A new key is dropped if it would make the report larger than `_REPORT_BYTES_MAX`.
        """
        for db_index, key, read_count in reads:
            old_count = self._read_counts.get((db_index, key), 0)
            added_bytes = 0 if old_count else _BYTES_PER_REPORTED_KEY + len(key)
            if self._size_bytes + added_bytes <= _REPORT_BYTES_MAX:
                self._size_bytes += added_bytes
                self._read_counts[db_index, key] = min(old_count + read_count, _READ_COUNT_MAX)

    def take(self) -> tuple[tuple[int, bytes, int], ...]:
        """Return the reads in the form that `add` takes, and start an empty report."""
        read_counts, self._read_counts, self._size_bytes = self._read_counts, {}, 0
        return tuple([(db_index, key, count) for (db_index, key), count in read_counts.items()])
