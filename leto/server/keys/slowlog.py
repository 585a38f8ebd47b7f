"""The data behind SLOWLOG: the commands whose replies took long.

A duration runs from the arrival of the request until this node knows the reply, so it includes
replication but not the network to the client. As in Redis, each command of a transaction is listed
with its own duration, and rejected commands are not listed. Nothing is measured until CONFIG SET
enables `slowlog-log-slower-than` or the latency monitor.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from typing import Final

import attrs

from leto.kv import TRANSACTION, decode_requests, find_command, unwrap_envelope
from leto.raft.types import Micros
from leto.resp import Reply
from leto.server.clients.client_info import UNKNOWN_COMMAND_NAME, full_command_name
from leto.server.clients.connections import ClientConnection
from leto.server.host.turn import Turn
from leto.server.keys.latencies import LatencyMonitor
from leto.server.log.pending import PendingReply
from leto.server.runtime_config import RuntimeConfig

_ARGS_MAX: Final = 32  # arguments kept per command, as in Redis
_ARG_BYTES_MAX: Final = 128


@attrs.frozen
class _TimedRequest:
    """The description of a request that is being timed, or that is in the slow log."""

    command: str
    args: tuple[bytes, ...]
    unix_s: int
    client_address: bytes
    client_name: bytes


class _TransactionTimer:
    """A stopwatch that accumulates the execution time of each command in a transaction."""

    def __init__(self) -> None:
        self.durations_us: dict[int, Micros] = defaultdict(int)
        self._command_index = -1  # the running command, or -1 if there is none
        self._started_at: Micros = 0

    def start_command(self, command_index: int, now: Micros) -> None:
        """Charge the elapsed time to the running command, and start timing the given one."""
        if self._command_index >= 0:
            self.durations_us[self._command_index] += now - self._started_at
        self._command_index, self._started_at = command_index, now


class SlowLog:
    """The slow commands of this node's clients, newest first."""

    def __init__(
        self, turn: Turn, runtime_config: RuntimeConfig, clock: Callable[[], Micros] | None = None
    ) -> None:
        self._turn = turn
        self._clock = clock  # returns the current time within a turn
        # The timers of pending transactions, by their encoded commands.
        self._transactions: dict[bytes, _TransactionTimer] = {}
        self._runtime_config = runtime_config
        self.latencies = LatencyMonitor(runtime_config)
        # Each entry is (id, duration, request).
        self._entries: deque[tuple[int, Micros, _TimedRequest]] = deque()
        self._next_entry_id = 0
        self.pending: list[tuple[PendingReply, _TimedRequest]] = []  # awaiting their replies

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def is_enabled(self) -> bool:
        """True if SLOWLOG or LATENCY needs requests to be timed."""
        return self._is_logging or self.latencies.is_enabled

    @property
    def _is_logging(self) -> bool:
        """True if the configuration enables the slow log."""
        return self._runtime_config.slow_us >= 0 and self._runtime_config.slow_commands_max > 0

    def start_timing(self, connection: ClientConnection, args: list[bytes]) -> None:
        """Start timing the request that the router has just served on this connection.

        A request that already has its reply is recorded with a duration of zero.
        """
        timed = _TimedRequest(
            full_command_name(tuple(args[:2])),
            _truncate_args(args),
            self._turn.unix_ms // 1000,
            connection.remote_address.encode(),
            connection.client_name,
        )
        last_reply = connection.pending[-1] if connection.pending else None
        if isinstance(last_reply, PendingReply) and last_reply.is_unresolved():
            self.pending.append((last_reply, timed))
            transaction = _encoded_transaction_of(last_reply)
            if transaction:
                self._transactions[transaction] = _TransactionTimer()
        elif not _was_rejected_or_queued(args, last_reply):
            self._record(timed, 0)

    def on_transaction_progress(self, encoded_commands: bytes, command_index: int) -> None:
        """Start timing the command at `command_index`, which a transaction is about to execute.

        The state machine calls this. The encoded commands identify the transaction's timer.
        Transactions of other nodes' clients have no timer.
        """
        timer = self._transactions.get(encoded_commands) if self._transactions else None
        if timer is not None:
            timer.start_command(
                command_index, self._turn.now if self._clock is None else self._clock()
            )

    def record_completed(self) -> None:
        """Record the timed requests that have replies, with a transaction's commands singly."""
        candidates, self.pending = self.pending, []
        for pending_reply, timed in candidates:
            if pending_reply.is_unresolved():
                self.pending.append((pending_reply, timed))
                continue
            transaction = _encoded_transaction_of(pending_reply)
            timer = self._transactions.pop(transaction, None) if transaction else None
            if timer is None or not timer.durations_us:
                self._record(timed, self._turn.now - pending_reply.received_at)
                continue
            for command_index, request in enumerate(decode_requests(transaction)):
                args = unwrap_envelope(request)
                timed_command = attrs.evolve(
                    timed, command=full_command_name(args), args=_truncate_args(list(args))
                )
                self._record(timed_command, timer.durations_us[command_index])

    def _record(self, timed: _TimedRequest, duration_us: Micros) -> None:
        """Pass a duration to the latency monitor, and add a slow log entry if it is long enough."""
        if self.latencies.is_enabled and timed.command != UNKNOWN_COMMAND_NAME:
            self.latencies.record(timed.command, duration_us, timed.unix_s)
        if self._is_logging and duration_us >= self._runtime_config.slow_us:
            self._entries.appendleft((self._next_entry_id, duration_us, timed))
            self._next_entry_id += 1
            while len(self._entries) > self._runtime_config.slow_commands_max:
                self._entries.pop()

    def latest_entries(self, count: int) -> Reply:
        """Build the reply to SLOWLOG GET: the newest `count` entries, or all if `count` is -1."""
        entries = list(self._entries)[: count if count >= 0 else None]
        return tuple(
            (
                entry_id,
                timed.unix_s,
                duration_us,
                timed.args,
                timed.client_address,
                timed.client_name,
            )
            for entry_id, duration_us, timed in entries
        )

    def reset(self) -> None:
        """Delete all entries."""
        self._entries.clear()


def _was_rejected_or_queued(args: list[bytes], reply: PendingReply | bytes | None) -> bool:
    """Return whether a state machine command got an immediate error or QUEUED reply."""
    command = find_command(args[0])
    is_error_or_queued = isinstance(reply, bytes) and reply.startswith((b"-", b"+QUEUED"))
    return is_error_or_queued and command is not None and command.runs_in_machine


def _encoded_transaction_of(pending: PendingReply) -> bytes:
    """Return the encoded commands of the transaction in a pending reply, or empty bytes.

    After a prefix of up to two words, such a request is `TRANSACTION watched_keys commands`.
    """
    for request in pending.requests:
        if TRANSACTION in request[:3]:
            return request[request.index(TRANSACTION) + 2]
    return b""


def _truncate_args(args: list[bytes]) -> tuple[bytes, ...]:
    """Limit the number and the length of a request's arguments for SLOWLOG, as Redis does."""
    kept = args if len(args) <= _ARGS_MAX else args[: _ARGS_MAX - 1]
    truncated = [
        arg
        if len(arg) <= _ARG_BYTES_MAX
        else b"%b... (%d more bytes)" % (arg[:_ARG_BYTES_MAX], len(arg) - _ARG_BYTES_MAX)
        for arg in kept
    ]
    if len(kept) < len(args):
        truncated.append(b"... (%d more arguments)" % (len(args) - len(kept)))
    return tuple(truncated)
