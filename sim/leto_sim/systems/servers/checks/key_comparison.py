"""Comparison of key-value nodes: their replies to each logged request, and their data."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from re import compile as pattern
from typing import Final

import attrs

from leto.control_commands import DATABASE
from leto.kv import TRANSACTION, KeyValueMachine, unwrap_envelope
from leto.machine import SnapshotUnreadable
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import RESP3, Reply, Request, RequestParser, encode_reply
from leto_sim.checkers.observed_node import ObservedNode
from leto_sim.checkers.state_machine import DeterminismChecker, format_bytes, format_bytes_diff
from leto_sim.systems.servers.checks.server_log import (
    UNLIMITED,
    ReferenceKeyValueMachine,
    requests_in,
)

# Their replies count local subscribers.
_NODE_LOCAL_COMMANDS: Final = frozenset({b"PUBLISH", b"SPUBLISH"})
_FRAMING: Final = pattern(rb"[*$]\d+\r\n")
_CONTEXT_BYTES: Final = 40  # bytes of a request shown before the key
_READS: Final[Mapping[str, tuple[bytes, ...]]] = {
    "string": (b"GET",),
    "hash": (b"HGETALL",),
    "list": (b"LRANGE", b"0", b"-1"),
    "set": (b"SMEMBERS",),
    "zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    "stream": (b"XINFO STREAM", b"FULL"),
}


@attrs.define(eq=False)
class ReplyComparer:
    """A buffer of one server incarnation's replies to logged requests, for comparing nodes."""

    _on_reply: Callable[[EntryId, Request, Reply], None] = lambda *_: None
    _uncompared: deque[tuple[Request, Reply]] = attrs.Factory(deque)  # oldest first

    def record(self, request: Request, reply: Reply) -> None:
        """Buffer the reply that this node computed for a logged request."""
        self._uncompared.append((request, reply))

    def compare(
        self, node: ObservedNode, entries: Iterable[Entry], determinism: DeterminismChecker
    ) -> None:
        """Pass the recorded reply to each request in `entries` to the determinism checker."""
        for entry in entries:
            payload = entry.payload
            requests = client_requests_in(payload.data) if isinstance(payload, Command) else ()
            for nth in range(len(requests)):
                request, reply = self._uncompared.popleft()
                self._on_reply(entry.id, request, reply)
                encoded_reply = encode_reply(
                    _replicated_part(unwrap_envelope(request), reply), RESP3
                )
                command = b" ".join(request)
                determinism.check_result(
                    node, entry.id.index, command, encoded_reply, None, nth=nth
                )


def _replicated_part(command: Request, reply: Reply) -> Reply:
    """Return a reply without the values that legitimately differ between nodes.

    A logged transaction has its encoded commands in `command[2]`; their replies are filtered one by
    one. `unwrap_envelope` strips the prefixes that nodes add to a command.
    """
    if command[0].upper() in _NODE_LOCAL_COMMANDS:
        return None
    if command[0] == TRANSACTION and isinstance(reply, tuple):
        parser = RequestParser()
        parser.feed(command[2])
        commands = map(unwrap_envelope, parser.take(UNLIMITED))
        return tuple(map(_replicated_part, commands, reply))
    return reply


def client_requests_in(data: bytes) -> Sequence[Request]:
    """Return the client requests in an entry's data, without the markers that identify batches."""
    return [
        request
        for request in requests_in(data)
        if len(request) == 1 or not request[1].startswith(b"leto-batch:")
    ]


def format_snapshot_diff(ours: bytes, theirs: bytes, reference: object = None) -> tuple[str, str]:
    """Describe the first key in which two snapshots differ, with one text for each side.

    If given, `reference` is the machine that `theirs` was taken from. It is used directly, because
    restoring a snapshot could hide the difference.
    """
    try:
        our_machine = restore_machine(ours)
        their_machine = (
            reference.state_machine
            if isinstance(reference, ReferenceKeyValueMachine)
            else restore_machine(theirs)
        )
    except SnapshotUnreadable:
        return format_bytes_diff(ours, theirs)
    return format_machine_diff(our_machine, their_machine) or format_bytes_diff(ours, theirs)


def format_machine_diff(first: KeyValueMachine, second: KeyValueMachine) -> tuple[str, str] | None:
    """Describe the first key in which two machines differ, or return None if there is none."""
    for db_index, key in dict.fromkeys((*_all_keys(first), *_all_keys(second))):
        dumps = [_dump_key(machine, db_index, key) for machine in (first, second)]
        if dumps[0] != dumps[1]:
            first_text, second_text = [format_request((dump,)) for dump in dumps]
            return (
                f"{format_bytes(first_text, second_text)} in {format_key(key, db_index)}",
                format_bytes(second_text, first_text),
            )
    return None


def format_key(key: bytes, db_index: int = 0) -> str:
    """Format a key for a violation message. Reports search for this format to find its writes."""
    return f"{key.decode('utf-8', 'backslashreplace')!r} of database {db_index}"


def describe_key_changes(key: bytes, db_index: int, entries: Iterable[Entry]) -> Iterator[str]:
    """Replay `entries`, and describe each request that names `key` in an entry that changed it."""
    reference, current_dump = (
        ReferenceKeyValueMachine({}),
        _dump_key(KeyValueMachine(), db_index, key),
    )
    for entry in entries:
        if isinstance(entry.payload, Command):
            reference.begin_entry(entry.id.index)
            reference.apply(entry.payload.data)
            previous_dump, current_dump = (
                current_dump,
                _dump_key(reference.state_machine, db_index, key),
            )
            for request in (
                client_requests_in(entry.payload.data) if current_dump != previous_dump else ()
            ):
                if key in (text := format_request(request)):
                    excerpt = text[max(0, text.rindex(key) - _CONTEXT_BYTES) :][
                        : 4 * _CONTEXT_BYTES
                    ]
                    yield f"entry {entry.id} has changed {key!r}: {excerpt!r}"


def format_request(request: Request) -> bytes:
    """Format a request as one line, including commands nested in a transaction or script."""
    return b" ".join(_FRAMING.sub(b" ", b" ".join(request)).split())


def restore_machine(content: bytes) -> KeyValueMachine:
    """Return a new key-value machine that is restored from a snapshot's bytes."""
    machine = KeyValueMachine()
    machine.begin_restore()
    machine.restore_chunk(content)
    machine.finish_restore()
    return machine


def _all_keys(machine: KeyValueMachine) -> Iterator[tuple[int, bytes]]:
    """Yield the database index and the name of every key in the store."""
    for db_index, keyspace in machine.keyspaces():
        for key, _, _ in keyspace.freeze().entries():
            yield db_index, key


def _dump_key(machine: KeyValueMachine, db_index: int, key: bytes) -> bytes:
    """Return a key's value and expiry time as bytes that can be compared and displayed."""
    read_command, *options = _READS.get(machine.type_of(db_index, key).text, (b"EXISTS",))
    reply = machine.read((DATABASE, b"%d" % db_index, *read_command.split(), key, *options), 0)
    expires_at_ms = machine.key_expires_at_ms(db_index, key)
    return encode_reply(reply, RESP3) + (
        b"" if expires_at_ms is None else b" until %d" % expires_at_ms
    )
