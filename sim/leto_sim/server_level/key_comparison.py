"""Nodes with Leto's keys and values are compared: their answers to each request, and what they hold."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from re import compile as pattern
from typing import Final

import attrs

from leto.kv import TRANSACTION, KeyValueMachine, command_in
from leto.log_words import DATABASE
from leto.machine import SnapshotUnreadable
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import RESP3, Reply, Request, RequestParser, encode_reply
from leto_sim.checkers.observed import Observed
from leto_sim.checkers.state_machine import Determinism, contrast_bytes, shown
from leto_sim.server_level.server_log import ALL, FoldedMachine, requests_in

_NODES_OWN: Final = frozenset({b"PUBLISH", b"SPUBLISH"})  # they count this node's clients
_FRAMING: Final = pattern(rb"[*$]\d+\r\n")
_BEFORE_KEY: Final = 40  # bytes of a request that are shown
_READS: Final[Mapping[str, tuple[bytes, ...]]] = {
    "string": (b"GET",),
    "hash": (b"HGETALL",),
    "list": (b"LRANGE", b"0", b"-1"),
    "set": (b"SMEMBERS",),
    "zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    "stream": (b"XINFO STREAM", b"FULL"),
}


@attrs.define(eq=False)
class Answers:
    """Those of one life of a server to what the log holds."""

    _on_answer: Callable[[EntryId, Request, Reply], None] = lambda *_: None
    _given: deque[tuple[Request, Reply]] = attrs.Factory(deque)  # not compared yet

    def show(self, request: Request, reply: Reply) -> None:
        self._given.append((request, reply))

    def compare(self, node: Observed, entries: Iterable[Entry], determinism: Determinism) -> None:
        for entry in entries:
            payload = entry.payload
            requests = requests_of(payload.data) if isinstance(payload, Command) else ()
            for nth in range(len(requests)):
                request, reply = self._given.popleft()
                self._on_answer(entry.id, request, reply)
                answer = encode_reply(_replicated(command_in(request), reply), RESP3)
                command = b" ".join(request)
                determinism.performed(node, entry.id.index, command, answer, None, nth=nth)


def _replicated(command: Request, reply: Reply) -> Reply:
    """A reply without what each node counts for itself."""
    if command[0].upper() in _NODES_OWN:
        return None
    if command[0] == TRANSACTION and isinstance(reply, tuple):
        parser = RequestParser()
        parser.feed(command[2])
        commands = map(command_in, parser.take(ALL))
        return tuple(map(_replicated, commands, reply))
    return reply


def requests_of(data: bytes) -> Sequence[Request]:
    """Those of an entry that clients have sent."""
    return [
        request
        for request in requests_in(data)
        if len(request) == 1 or not request[1].startswith(b"leto-batch:")
    ]


def contrast_keys(ours: bytes, theirs: bytes, fold: object = None) -> tuple[str, str]:
    """The first key in which two snapshots differ, with what either holds.

    `fold` holds the second one, and was never restored: a restore may lose the difference.
    """
    try:
        one = restored(ours)
        other = fold.machine if isinstance(fold, FoldedMachine) else restored(theirs)
    except SnapshotUnreadable:
        return contrast_bytes(ours, theirs)
    return contrast_machines(one, other) or contrast_bytes(ours, theirs)


def contrast_machines(one: KeyValueMachine, other: KeyValueMachine) -> tuple[str, str] | None:
    for number, key in dict.fromkeys((*_keys(one), *_keys(other))):
        held = [_describe(machine, number, key) for machine in (one, other)]
        if held[0] != held[1]:
            ours, theirs = [in_words((one,)) for one in held]
            return f"{shown(ours, theirs)} in {key_named(key, number)}", shown(theirs, ours)
    return None


def key_named(key: bytes, number: int = 0) -> str:
    """In the words by which a report finds the writes to the key."""
    return f"{key.decode('utf-8', 'backslashreplace')!r} of database {number}"


def changes_of(key: bytes, number: int, entries: Iterable[Entry]) -> Iterator[str]:
    """The requests of the log that have changed the key, in entries after which the key differs."""
    fold, held = FoldedMachine({}), _describe(KeyValueMachine(), number, key)
    for entry in entries:
        if isinstance(entry.payload, Command):
            fold.begin_entry(entry.id.index)
            fold.apply(entry.payload.data)
            before, held = held, _describe(fold.machine, number, key)
            for request in requests_of(entry.payload.data) if held != before else ():
                if key in (text := in_words(request)):
                    part = text[max(0, text.rindex(key) - _BEFORE_KEY) :][: 4 * _BEFORE_KEY]
                    yield f"entry {entry.id} has changed {key!r}: {part!r}"


def in_words(request: Request) -> bytes:
    """A request in one line, also the commands within a transaction or a script's outcome."""
    return b" ".join(_FRAMING.sub(b" ", b" ".join(request)).split())


def restored(content: bytes) -> KeyValueMachine:
    machine = KeyValueMachine()
    machine.begin_restore()
    machine.restore_chunk(content)
    machine.finish_restore()
    return machine


def _keys(machine: KeyValueMachine) -> Iterator[tuple[int, bytes]]:
    for number, keyspace in machine.keyspaces():
        for key, _, _ in keyspace.freeze().entries():
            yield number, key


def _describe(machine: KeyValueMachine, number: int, key: bytes) -> bytes:
    name, *options = _READS.get(machine.type_of(number, key).text, (b"EXISTS",))
    reply = machine.read((DATABASE, b"%d" % number, *name.split(), key, *options), 0)
    due_ms = machine.due_ms_of(number, key)
    return encode_reply(reply, RESP3) + (b"" if due_ms is None else b" until %d" % due_ms)
