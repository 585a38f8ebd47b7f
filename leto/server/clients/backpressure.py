"""Backpressure: a node stops reading from a client that has too much work outstanding.

Each connection has three soft limits: on the number of pending commands, on their size, and on the
size of the unread replies. Reading pauses at any of them. It resumes only at half of each, to avoid
flapping. The input of a client that reads nothing at all is buffered instead; see `read_ahead`.

All connections also share one budget for pending requests. Any of them may use what is free. Once
nothing is free, each is held to an equal share. Only pipelines count, so a client that waits for
each reply, such as a health check, is never delayed.

Invariants:
    1. A connection with nothing pending may always send one request. So a connection waits only for
       its own replies, and never for another client.
    2. The budget counts only requests that can finish without further input. Those of a *stalled*
       client, which is blocked, paused or not reading its replies, count as client memory instead.
"""

from collections import deque
from itertools import chain
from typing import Final

from leto.raft.types import Micros
from leto.resp import Request
from leto.server.clients.client_memory import ClientMemory
from leto.server.clients.read_ahead import READ_AHEAD_AFTER_US, ReadAheadBuffer
from leto.server.clients.reply_queue import ReplyQueue
from leto.server.host.connection_table import ConnectionTable
from leto.server.host.turn import Turn
from leto.server.log.overload import OverloadControl
from leto.server.settings import Limits
from leto.server.world import ConnectionId

_COMMAND_BYTES: Final = 256  # the memory of a parsed command and its reply, apart from arguments
_COPIES: Final = 2  # of each argument: the parsed one, and the one that is encoded for the log
_SATURATED_DIVISOR: Final = 32  # by default, this leaves one or two thousand commands
# Input that has waited in the socket arrives this soon after reading is resumed.
_PROMPT_INPUT_TURNS: Final = 3
_PROMPT_INPUT_US: Final = 1_000_000


class RequestBudget:
    """The pending pipelined requests of all connections together.

    Attributes:
        command_count: The number of those requests.
        size_bytes: An estimate of their memory.
        holder_count: The number of connections that have any.
    """

    def __init__(self, limits: Limits, overload: OverloadControl) -> None:
        self._overload = overload
        self.command_count = 0
        self.size_bytes = 0
        self.holder_count = 0
        self._bytes_max = limits.pending_bytes_max

    def allowance(self, own_command_count: int, own_bytes: int) -> int:
        """Return how many more commands a connection may add; zero or less if it has its share."""
        sharer_count = self.holder_count + (own_command_count == 0)
        bytes_max = self._bytes_max
        if self._overload.is_saturated:  # it would parse most requests only to reject them
            bytes_max //= _SATURATED_DIVISOR
        free_bytes = max(bytes_max - self.size_bytes, bytes_max // sharer_count - own_bytes)
        return free_bytes // _COMMAND_BYTES


class Backpressure:
    """The flow control of one client connection.

    Attributes:
        is_paused: True if the client's further input must wait, in its socket or in `read_ahead`.
        read_ahead: The buffer that takes all further input, if there is one.
        unread_since: Since when the client has many unread replies and has read none, or None.
        pending_input_bytes: The input received since the reply queue was last empty, or held only
            a blocked command.
        charged_count: The number of this client's pending commands that `charge` has counted.
        input_since: When reading was paused, if the input that is being served may have waited
            since then; otherwise 0.
    """

    def __init__(
        self,
        connection_id: ConnectionId,
        replies: ReplyQueue,
        connection_table: ConnectionTable,
        budget: RequestBudget,
        memory: ClientMemory,
        turn: Turn,
        limits: Limits,
    ) -> None:
        self.is_paused = False
        self.read_ahead: ReadAheadBuffer | None = None
        self.unread_since: Micros | None = None
        self.pending_input_bytes = 0
        self.charged_count = 0
        self.input_since: Micros = 0
        self._connection_id = connection_id
        self._replies = replies
        self._connection_table = connection_table
        self._budget = budget
        self._memory = memory
        self._turn = turn
        self._limits = limits
        self._charges: deque[tuple[int, int]] = deque()  # the count and size of each, oldest first
        self._charged_bytes = 0
        self._is_stalled = False  # the charges are then left out of the budget
        self._paused_at: Micros = 0  # the start of the last pause, until input has followed it
        self._resumed_at: Micros = 0
        self._resumed_in_turn = 0
        self._is_reading = True
        self._is_serving_read_ahead = False  # the parser's input has come from `read_ahead`
        self._watches_for_close = False  # see `watch_for_close`
        self._reported_unsent_bytes = 0
        self._drained_at = turn.now

    @property
    def stalled_bytes(self) -> int:
        """The size of the pending requests that count as client memory."""
        return self._charged_bytes if self._is_stalled else 0

    @property
    def read_ahead_bytes(self) -> int:
        """The size of the input that has been read, but not passed to the parser."""
        return 0 if self.read_ahead is None else self.read_ahead.size_bytes

    @property
    def is_deadlocked(self) -> bool:
        """True if the client reads nothing, and there is no memory for more of its input."""
        return self.read_ahead is not None and self.read_ahead.is_deadlocked(self._unread_us)

    @property
    def last_unread_at(self) -> Micros:
        """The last time at which the client had many unread replies."""
        return self._drained_at if self.unread_since is None else self._turn.now

    @property
    def _unread_us(self) -> Micros:
        return 0 if self.unread_since is None else self._turn.now - self.unread_since

    def on_output_backlog(self, unsent_bytes: int) -> None:
        """Record a report of the unsent output. Unless that has grown, the client has read some."""
        if unsent_bytes * 2 <= self._limits.output_soft_bytes:
            self._drained_at, self.unread_since = self.last_unread_at, None
        elif self.unread_since is None or unsent_bytes <= self._reported_unsent_bytes:
            self.unread_since = self._turn.now
        self._replies.unsent_bytes = self._reported_unsent_bytes = unsent_bytes

    def take_read_ahead(self) -> bytes:
        """Remove and return the oldest buffered input. Its writes keep their arrival time."""
        assert self.read_ahead is not None, "the caller has checked `read_ahead_bytes`"
        data, self.input_since = self.read_ahead.pop_oldest()
        self.pending_input_bytes += len(data)
        self._paused_at, self._is_serving_read_ahead = 0, True
        self._watches_for_close = False
        return data

    def allowance(self) -> int:
        """Return how many more requests the budget lets this client have pending."""
        if self._is_stalled:
            return self._limits.pipeline_commands_max
        allowance = self._budget.allowance(self.charged_count, self._charged_bytes)
        return max(allowance, 0 if self._replies.items else 1)

    def charge(self, requests: list[Request]) -> None:
        """Count newly parsed requests against the budget."""
        count = len(requests)
        size_bytes = _COPIES * sum(map(len, chain.from_iterable(requests))) + _COMMAND_BYTES * count
        self._charges.append((count, size_bytes))
        self._change_totals(count, size_bytes, is_stalled=self._is_stalled)

    def release(self, pending_count: int) -> None:
        """Stop counting the answered requests, given the number of those that are still pending."""
        charges, count, size_bytes = self._charges, 0, 0
        while charges and self.charged_count - count - charges[0][0] >= pending_count:
            oldest_count, oldest_bytes = charges.popleft()
            count, size_bytes = count + oldest_count, size_bytes + oldest_bytes
        self._change_totals(-count, -size_bytes, is_stalled=self._replies.is_stalled)

    def _change_totals(self, count: int, size_bytes: int, *, is_stalled: bool) -> None:
        """Add to this connection's totals, and update those of the budget."""
        self._add_to_budget(-1)
        self.charged_count += count
        self._charged_bytes += size_bytes
        self._is_stalled = is_stalled and self.charged_count > 0
        self._add_to_budget(1)

    def _add_to_budget(self, sign: int) -> None:
        if self.charged_count and not self._is_stalled:
            budget = self._budget
            budget.command_count += sign * self.charged_count
            budget.size_bytes += sign * self._charged_bytes
            budget.holder_count += sign

    def is_backlogged(self) -> bool:
        """Return whether pending requests or unread replies exceed their limits."""
        return self._exceeds_own_limits() or self._has_used_share()

    def _exceeds_own_limits(self) -> bool:
        replies, limits = self._replies, self._limits
        return (
            replies.command_count >= limits.pipeline_commands_max
            or (self.pending_input_bytes > limits.pipeline_bytes_max and bool(replies.items))
            or replies.unsent_bytes > limits.output_soft_bytes
        )

    def _has_used_share(self) -> bool:
        return (
            self._budget.command_count > 0
            and self.allowance() <= 0
            and not self._replies.is_stalled
        )

    def update(self, *, has_unserved_input: bool) -> None:
        """Pause or resume reading from the client, according to its backlog.

        The budget pauses it only with unserved input, so that a disconnect is noticed otherwise.
        """
        must_wait = has_unserved_input and self._has_used_share()
        if self.is_paused:
            if self._replies.is_stalled and not self._is_serving_read_ahead:
                # The client itself, or an operator, has caused this wait.
                self.input_since = self._paused_at = 0
            if must_wait or self.read_ahead_bytes or not self._is_within_half_of_limits():
                self._read_ahead_if_needed()
            else:
                self.is_paused, self.read_ahead = False, None
                self._watches_for_close = False
                self._resumed_at, self._resumed_in_turn = self._turn.now, self._turn.number
                self._set_reading(is_reading=True)
        elif must_wait or self._exceeds_own_limits():
            self.is_paused = True
            self._set_reading(is_reading=False)
            if not self._replies.is_stalled:
                self._paused_at = self._turn.now
                self.input_since = self.input_since or self._paused_at

    def watch_for_close(self) -> None:
        """Read ahead until the client's requests move again, because only reading shows a close."""
        if self.is_paused:
            self._watches_for_close = True
            self._read_ahead_if_needed()

    def _read_ahead_if_needed(self) -> None:
        is_needed = self._watches_for_close or self._unread_us >= READ_AHEAD_AFTER_US
        if self.read_ahead is None and is_needed:
            self.read_ahead = ReadAheadBuffer(self._memory)
        if self.read_ahead is not None:
            is_watching = self._watches_for_close and self.read_ahead.is_below(
                self._limits.pipeline_bytes_max
            )
            self._set_reading(is_reading=is_watching or self.read_ahead.may_grow(self._unread_us))

    def _set_reading(self, *, is_reading: bool) -> None:
        if is_reading and not self._is_reading:
            self._connection_table.resume_reading(self._connection_id)
        elif self._is_reading and not is_reading:
            self._connection_table.pause_reading(self._connection_id)
        self._is_reading = is_reading

    def on_input(self) -> None:
        """Update `input_since`, which is not 0, for input that has just been read."""
        if not self.is_paused:
            self._is_serving_read_ahead = False
            has_waited = (
                self._turn.number - self._resumed_in_turn <= _PROMPT_INPUT_TURNS
                and self._turn.now - self._resumed_at <= _PROMPT_INPUT_US
            )
            self.input_since, self._paused_at = self._paused_at if has_waited else 0, 0

    def _is_within_half_of_limits(self) -> bool:
        """Return whether the backlog is at most half of each soft limit."""
        replies, limits = self._replies, self._limits
        return (
            replies.command_count * 2 <= limits.pipeline_commands_max
            and (self.pending_input_bytes * 2 <= limits.pipeline_bytes_max or not replies.items)
            and replies.unsent_bytes * 2 <= limits.output_soft_bytes
        )
