"""Gives log entries to the state machine, and the results to the clients of this node.

Responsible for applying an entry: first its time, then its requests in order; much work takes several turns. The node
whose clients have sent the requests still has them, with the slots that wait for their replies. All other nodes
read the requests from the entry's bytes.

Invariants:
    1. Every node changes its state machine alike, whether it still has the requests or reads them from the entry.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from typing import Final, Protocol, TypeAlias

from leto.raft.entries import Command, Entry
from leto.raft.errors import LetoError
from leto.raft.types import Index, Term
from leto.resp import NULL_ARRAY, Reply, Request, RequestParser, is_large_reply
from leto.server.log.batches import Batch, WriteBatcher
from leto.server.log.entries import PARSE_CHUNK_BYTES, batch_spans, decode_requests, decode_stamp
from leto.server.log.machine import CannotApply, Execute, LoggedMachine
from leto.server.log.pending import PendingRead, Requester
from leto.server.log.reads import with_acl_recheck
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps

ReplyObserver: TypeAlias = Callable[[Request, Reply], None]
"""Sees a request of the log, and what the machine has answered."""

_UNLIMITED_COUNT: Final = 1 << 30
_ARGS_PER_STEP: Final = 8 * ELEMENTS_AT_ONCE  # more than a batch of usual requests has


class ApplyTarget(Protocol):
    """Takes entries: the state machine itself, or an object that watches what they change."""

    def advance_time(self, stamp_ms: int, /) -> Incremental[None] | None:
        """Let time pass: see `LoggedMachine`."""
        ...

    def begin(self, request: Request, stamp_ms: int, /) -> Reply | Incremental[Reply]:
        """Execute a committed request: see `LoggedMachine`."""
        ...


class Applier:
    """Applies entries, one at a time."""

    def __init__(
        self,
        machine: LoggedMachine,
        batches: WriteBatcher,
        skipped_indexes: Collection[Index] = (),
        on_reply: ReplyObserver | None = None,
    ) -> None:
        self._machine = machine
        self._on_reply = on_reply
        self._execute_read = machine.begin_read
        self.set_target(machine)
        self._batches = batches
        self._skipped_indexes = (
            skipped_indexes  # entries that the operator has told all nodes to skip
        )
        self.commands_applied = 0  # since the start; for INFO
        self._steps: Steps[None] | None = None  # of the entry that is being applied
        self.is_mid_entry = False  # the machine is between two states, and must not be read
        self.is_paused = False  # the entry waits for another node; see `pause`
        # The author of this request, if a client of this node has sent it.
        self.current_requester: Requester | None = None
        self._dirty_keys: Collection[object] = ()  # keys that clients want to hear of
        self._on_keys_changed: Callable[[Requester | None], None] = lambda _author: None
        self._on_empty_pop: Callable[[Request], None] = lambda _request: None

    def set_target(self, target: ApplyTarget) -> None:
        """Give the following entries to this object."""
        self._advance_time = target.advance_time
        show = self._on_reply
        self._execute = target.begin if show is None else _with_reply_observer(target.begin, show)

    def set_change_hook(
        self, changed: Collection[object], on_change: Callable[[Requester | None], None]
    ) -> None:
        """After each request for which the machine adds to `changed`, call `tell` with its author."""
        self._dirty_keys, self._on_keys_changed = changed, on_change

    def set_empty_pop_hook(self, on_empty_pop: Callable[[Request], None]) -> None:
        """Call this with each request of another node's client whose answer is null."""
        self._on_empty_pop = on_empty_pop

    def pause(self) -> None:
        """Interrupt the entry that is being applied until `resume` is called."""
        self.is_paused = True

    def resume(self) -> None:
        """Continue with the interrupted entry."""
        self.is_paused = False

    def apply(self, entry: Entry) -> bool:
        """Apply an entry, or its next step; return whether the whole entry is applied."""
        if self._steps is None:
            if not isinstance(entry.payload, Command) or entry.id.index in self._skipped_indexes:
                return True
            self._machine.begin_entry(entry.id.index)
            self._steps = self._apply_entry(entry.id.term, entry.payload.data)
        try:
            for _ in self._steps:
                self.is_mid_entry = True
                return False
        except LetoError:
            raise  # its message names the remedy
        except Exception as error:
            raise CannotApply(entry.id.index, error) from error
        self._steps, self.is_mid_entry = None, False
        return True

    def _apply_entry(self, term: Term, data: bytes) -> Steps[None]:
        stamp_ms = decode_stamp(data)
        passing = self._advance_time(stamp_ms)
        if passing is not None:
            yield from passing.steps
        if self._dirty_keys:
            self._on_keys_changed(None)  # keys have expired
        for life, number, start, end in batch_spans(data):
            if life == self._batches.incarnation:
                batch = self._batches.take_committed(number)
            else:
                batch = None if life else self._batches.take_unticketed(term)
            if batch is None:
                yield from self._apply_encoded_batch(data, start, end, stamp_ms)
                continue
            logged = decode_requests(data, start, end) if batch.has_scripts else None
            yield from self._apply_own_batch(batch, logged, stamp_ms)

    def _apply_own_batch(
        self, batch: Batch, logged: Iterator[Request] | None, stamp_ms: int
    ) -> Steps[None]:
        """Apply a batch of this node's clients; `logged`: the requests that the log has in place of theirs."""
        words = 0  # since the last step
        for slot in batch.pending_replies:
            self.current_requester = slot.connection
            is_read = isinstance(slot, PendingRead)
            if is_read and slot.encoded_reply is not None:
                continue
            begin = self._execute_read if is_read else self._execute
            if isinstance(slot, PendingRead) and slot.needs_acl_recheck:
                begin = with_acl_recheck(slot, begin)
            replies: list[Reply] = []
            requests: Iterable[Request] = slot.requests
            if logged is not None and not is_read:
                requests = islice(logged, len(slot.requests))
            for request in requests:
                reply = begin(request, stamp_ms)
                replies.append(
                    (yield from reply.steps) if isinstance(reply, Incremental) else reply
                )
                words += len(request)
                if words > _ARGS_PER_STEP:
                    words = 0
                    yield
            if any(map(is_large_reply, replies)):
                yield from slot.resolve_in_steps(replies)
            else:
                slot.resolve(replies)
            if self._dirty_keys:
                self._on_keys_changed(slot.connection)
        self.current_requester = None
        self.commands_applied += batch.command_count

    def _apply_encoded_batch(self, data: bytes, start: int, end: int, stamp_ms: int) -> Steps[None]:
        begin = self._execute
        parser = RequestParser()
        for at in range(start, end, PARSE_CHUNK_BYTES):
            if at > start:
                yield
            parser.feed(data[at : min(at + PARSE_CHUNK_BYTES, end)])
            requests = parser.take(_UNLIMITED_COUNT)
            for request in requests:
                reply = begin(request, stamp_ms)
                if isinstance(reply, Incremental):
                    yield from reply.steps
                elif reply is None or reply is NULL_ARRAY:
                    self._on_empty_pop(request)
            self.commands_applied += len(requests)
        if self._dirty_keys:
            self._on_keys_changed(None)  # clients of other nodes have changed them
        assert parser.error is None, parser.error
        assert parser.buffered_bytes == 0, "an entry holds whole requests"


def _with_reply_observer(begin: Execute, show: ReplyObserver) -> Execute:
    """Wrap `begin`, so that `show` sees each request with its reply."""

    def begin_shown(request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        reply = begin(request, stamp_ms)
        if isinstance(reply, Incremental):
            return Incremental(shown_in_steps(request, reply))
        show(request, reply)
        return reply

    def shown_in_steps(request: Request, long: Incremental[Reply]) -> Steps[Reply]:
        reply = yield from long.steps
        show(request, reply)
        return reply

    return begin_shown
