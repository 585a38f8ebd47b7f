"""Nodes with Leto's keys and values are compared: their answers to each request, and what they hold."""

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
from leto_sim.server_level.server_log import UNLIMITED, ReferenceKeyValueMachine, requests_in

_NODE_LOCAL_COMMANDS: Final = frozenset({b"PUBLISH", b"SPUBLISH"})  # they count this node's clients
_FRAMING: Final = pattern(rb"[*$]\d+\r\n")
_CONTEXT_BYTES: Final = 40  # bytes of a request that are shown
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
    """Those of one life of a server to what the log holds."""

    _on_reply: Callable[[EntryId, Request, Reply], None] = lambda *_: None
    _uncompared: deque[tuple[Request, Reply]] = attrs.Factory(deque)  # not compared yet

    def record(self, request: Request, reply: Reply) -> None:
        self._uncompared.append((request, reply))

    def compare(
        self, node: ObservedNode, entries: Iterable[Entry], determinism: DeterminismChecker
    ) -> None:
        for entry in entries:
            payload = entry.payload
            requests = client_requests_in(payload.data) if isinstance(payload, Command) else ()
            for nth in range(len(requests)):
                request, reply = self._uncompared.popleft()
                self._on_reply(entry.id, request, reply)
                answer = encode_reply(_replicated_part(unwrap_envelope(request), reply), RESP3)
                command = b" ".join(request)
                determinism.check_result(node, entry.id.index, command, answer, None, nth=nth)


def _replicated_part(command: Request, reply: Reply) -> Reply:
    """A reply without what each node counts for itself."""
    if command[0].upper() in _NODE_LOCAL_COMMANDS:
        return None
    if command[0] == TRANSACTION and isinstance(reply, tuple):
        parser = RequestParser()
        parser.feed(command[2])
        commands = map(unwrap_envelope, parser.take(UNLIMITED))
        return tuple(map(_replicated_part, commands, reply))
    return reply


def client_requests_in(data: bytes) -> Sequence[Request]:
    """Those of an entry that clients have sent."""
    return [
        request
        for request in requests_in(data)
        if len(request) == 1 or not request[1].startswith(b"leto-batch:")
    ]


def format_snapshot_diff(ours: bytes, theirs: bytes, fold: object = None) -> tuple[str, str]:
    """The first key in which two snapshots differ, with what either holds.

    `fold` holds the second one, and was never restored: a restore may lose the difference.
    """
    try:
        one = restore_machine(ours)
        other = (
            fold.machine if isinstance(fold, ReferenceKeyValueMachine) else restore_machine(theirs)
        )
    except SnapshotUnreadable:
        return format_bytes_diff(ours, theirs)
    return format_machine_diff(one, other) or format_bytes_diff(ours, theirs)


def format_machine_diff(one: KeyValueMachine, other: KeyValueMachine) -> tuple[str, str] | None:
    for number, key in dict.fromkeys((*_all_keys(one), *_all_keys(other))):
        held = [_dump_key(machine, number, key) for machine in (one, other)]
        if held[0] != held[1]:
            ours, theirs = [format_request((one,)) for one in held]
            return f"{format_bytes(ours, theirs)} in {format_key(key, number)}", format_bytes(
                theirs, ours
            )
    return None


def format_key(key: bytes, number: int = 0) -> str:
    """In the words by which a report finds the writes to the key."""
    return f"{key.decode('utf-8', 'backslashreplace')!r} of database {number}"


def describe_key_changes(key: bytes, number: int, entries: Iterable[Entry]) -> Iterator[str]:
    """The requests of the log that have changed the key, in entries after which the key differs."""
    fold, held = ReferenceKeyValueMachine({}), _dump_key(KeyValueMachine(), number, key)
    for entry in entries:
        if isinstance(entry.payload, Command):
            fold.begin_entry(entry.id.index)
            fold.apply(entry.payload.data)
            before, held = held, _dump_key(fold.machine, number, key)
            for request in client_requests_in(entry.payload.data) if held != before else ():
                if key in (text := format_request(request)):
                    part = text[max(0, text.rindex(key) - _CONTEXT_BYTES) :][: 4 * _CONTEXT_BYTES]
                    yield f"entry {entry.id} has changed {key!r}: {part!r}"


def format_request(request: Request) -> bytes:
    """A request in one line, also the commands within a transaction or a script's outcome."""
    return b" ".join(_FRAMING.sub(b" ", b" ".join(request)).split())


def restore_machine(content: bytes) -> KeyValueMachine:
    machine = KeyValueMachine()
    machine.begin_restore()
    machine.restore_chunk(content)
    machine.finish_restore()
    return machine


def _all_keys(machine: KeyValueMachine) -> Iterator[tuple[int, bytes]]:
    for number, keyspace in machine.keyspaces():
        for key, _, _ in keyspace.freeze().entries():
            yield number, key


def _dump_key(machine: KeyValueMachine, number: int, key: bytes) -> bytes:
    name, *options = _READS.get(machine.type_of(number, key).text, (b"EXISTS",))
    reply = machine.read((DATABASE, b"%d" % number, *name.split(), key, *options), 0)
    due_ms = machine.key_expires_at_ms(number, key)
    return encode_reply(reply, RESP3) + (b"" if due_ms is None else b" until %d" % due_ms)
