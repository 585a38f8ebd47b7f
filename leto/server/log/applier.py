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
from leto.resp import NULL_ARRAY, Reply, Request, RequestParser, is_long
from leto.server.log.batches import Batch, Batches
from leto.server.log.entries import PIECE_BYTES, batches_in, requests_in, stamp_of
from leto.server.log.machine import CannotApply, Execute, LoggedMachine
from leto.server.log.reads import judging
from leto.server.log.slots import ReadSlot, Requester
from leto.steps import ELEMENTS_AT_ONCE, Long, Steps

ShowAnswer: TypeAlias = Callable[[Request, Reply], None]
"""Sees a request of the log, and what the machine has answered."""

_ALL: Final = 1 << 30
_WORDS_PER_STEP: Final = 8 * ELEMENTS_AT_ONCE  # more than a batch of usual requests has


class ApplyTarget(Protocol):
    """Takes entries: the state machine itself, or an object that watches what they change."""

    def advance_time(self, stamp_ms: int, /) -> Long[None] | None:
        """Let time pass: see `LoggedMachine`."""
        ...

    def begin(self, request: Request, stamp_ms: int, /) -> Reply | Long[Reply]:
        """Execute a committed request: see `LoggedMachine`."""
        ...


class Applier:
    """Applies entries, one at a time."""

    def __init__(
        self,
        machine: LoggedMachine,
        batches: Batches,
        passed_over: Collection[Index] = (),
        show_answer: ShowAnswer | None = None,
    ) -> None:
        self._machine = machine
        self._show_answer = show_answer
        self._begin_read = machine.begin_read
        self.apply_to(machine)
        self._batches = batches
        self._passed_over = passed_over  # entries that the operator has told all nodes to skip
        self.commands_applied = 0  # since the start; for INFO
        self._steps: Steps[None] | None = None  # of the entry that is being applied
        self.is_amid_entry = False  # the machine is between two states, and must not be read
        self.is_paused = False  # the entry waits for another node; see `pause`
        # The author of this request, if a client of this node has sent it.
        self.author: Requester | None = None
        self._changed: Collection[object] = ()  # keys that clients want to hear of
        self._tell_changed: Callable[[Requester | None], None] = lambda _author: None
        self._tell_vain: Callable[[Request], None] = lambda _request: None

    def apply_to(self, target: ApplyTarget) -> None:
        """Give the following entries to this object."""
        self._advance_time = target.advance_time
        show = self._show_answer
        self._begin = target.begin if show is None else _shown(target.begin, show)

    def tell_changes(
        self, changed: Collection[object], tell: Callable[[Requester | None], None]
    ) -> None:
        """After each request for which the machine adds to `changed`, call `tell` with its author."""
        self._changed, self._tell_changed = changed, tell

    def tell_vain(self, tell_vain: Callable[[Request], None]) -> None:
        """Call this with each request of another node's client whose answer is null."""
        self._tell_vain = tell_vain

    def pause(self) -> None:
        """Interrupt the entry that is being applied until `go_on` is called."""
        self.is_paused = True

    def go_on(self) -> None:
        """Continue with the interrupted entry."""
        self.is_paused = False

    def apply(self, entry: Entry) -> bool:
        """Apply an entry, or its next step; return whether the whole entry is applied."""
        if self._steps is None:
            if not isinstance(entry.payload, Command) or entry.id.index in self._passed_over:
                return True
            self._machine.begin_entry(entry.id.index)
            self._steps = self._apply(entry.id.term, entry.payload.data)
        try:
            for _ in self._steps:
                self.is_amid_entry = True
                return False
        except LetoError:
            raise  # its message names the remedy
        except Exception as error:
            raise CannotApply(entry.id.index, error) from error
        self._steps, self.is_amid_entry = None, False
        return True

    def _apply(self, term: Term, data: bytes) -> Steps[None]:
        stamp_ms = stamp_of(data)
        passing = self._advance_time(stamp_ms)
        if passing is not None:
            yield from passing.steps
        if self._changed:
            self._tell_changed(None)  # keys have expired
        for life, number, start, end in batches_in(data):
            if life == self._batches.life:
                batch = self._batches.take(number)
            else:
                batch = None if life else self._batches.take_unticketed(term)
            if batch is None:
                yield from self._apply_bytes(data, start, end, stamp_ms)
                continue
            logged = requests_in(data, start, end) if batch.has_scripts else None
            yield from self._apply_batch(batch, logged, stamp_ms)

    def _apply_batch(
        self, batch: Batch, logged: Iterator[Request] | None, stamp_ms: int
    ) -> Steps[None]:
        """Apply a batch of this node's clients; `logged`: the requests that the log has in place of theirs."""
        words = 0  # since the last step
        for slot in batch.slots:
            self.author = slot.connection
            is_read = isinstance(slot, ReadSlot)
            if is_read and slot.encoded is not None:
                continue
            begin = self._begin_read if is_read else self._begin
            if isinstance(slot, ReadSlot) and slot.is_in_doubt:
                begin = judging(slot, begin)
            replies: list[Reply] = []
            requests: Iterable[Request] = slot.requests
            if logged is not None and not is_read:
                requests = islice(logged, len(slot.requests))
            for request in requests:
                reply = begin(request, stamp_ms)
                replies.append((yield from reply.steps) if isinstance(reply, Long) else reply)
                words += len(request)
                if words > _WORDS_PER_STEP:
                    words = 0
                    yield
            if any(map(is_long, replies)):
                yield from slot.fill_in_steps(replies)
            else:
                slot.fill(replies)
            if self._changed:
                self._tell_changed(slot.connection)
        self.author = None
        self.commands_applied += batch.commands

    def _apply_bytes(self, data: bytes, start: int, end: int, stamp_ms: int) -> Steps[None]:
        begin = self._begin
        parser = RequestParser()
        for at in range(start, end, PIECE_BYTES):
            if at > start:
                yield
            parser.feed(data[at : min(at + PIECE_BYTES, end)])
            requests = parser.take(_ALL)
            for request in requests:
                reply = begin(request, stamp_ms)
                if isinstance(reply, Long):
                    yield from reply.steps
                elif reply is None or reply is NULL_ARRAY:
                    self._tell_vain(request)
            self.commands_applied += len(requests)
        if self._changed:
            self._tell_changed(None)  # clients of other nodes have changed them
        assert parser.error is None, parser.error
        assert parser.buffered_bytes == 0, "an entry holds whole requests"


def _shown(begin: Execute, show: ShowAnswer) -> Execute:
    """Wrap `begin`, so that `show` sees each request with its reply."""

    def begin_shown(request: Request, stamp_ms: int) -> Reply | Long[Reply]:
        reply = begin(request, stamp_ms)
        if isinstance(reply, Long):
            return Long(shown_in_steps(request, reply))
        show(request, reply)
        return reply

    def shown_in_steps(request: Request, long: Long[Reply]) -> Steps[Reply]:
        reply = yield from long.steps
        show(request, reply)
        return reply

    return begin_shown
