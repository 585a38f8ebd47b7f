"""The data of SLOWLOG: commands whose clients have waited long for the answer.

Responsible for the list, and for measuring each answer: from the arrival of the request until this node knows the reply. So the
time includes the replication, but not the network to the client. The commands of a transaction are listed one by one, each with
its own time, as in Redis. Refused commands are not listed. Nothing is measured until CONFIG SET slowlog-log-slower-than turns
the list on.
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

_ARGS_MAX: Final = 32  # of a command; Redis's
_ARG_BYTES_MAX: Final = 128


@attrs.frozen
class _TimedRequest:
    """A request that waits for its reply, or is in the list."""

    command: str
    args: tuple[bytes, ...]
    unix_s: int
    client_address: bytes
    client_name: bytes


class _TransactionTimer:
    """The time of each command of a transaction so far."""

    def __init__(self) -> None:
        self.durations_us: dict[int, Micros] = defaultdict(int)
        self._command_index = -1  # of the command that is being done
        self._started_at: Micros = 0

    def start_command(self, number: int, now: Micros) -> None:
        """The transaction continues with the command of that number."""
        if self._command_index >= 0:
            self.durations_us[self._command_index] += now - self._started_at
        self._command_index, self._started_at = number, now


class SlowLog:
    """The slow commands of this node's clients, the latest first."""

    def __init__(
        self, turn: Turn, runtime_config: RuntimeConfig, clock: Callable[[], Micros] | None = None
    ) -> None:
        self._turn = turn
        self._clock = clock  # the time within a turn
        # The transactions under way, by their encoded commands.
        self._transactions: dict[bytes, _TransactionTimer] = {}
        self._runtime_config = runtime_config
        self.latencies = LatencyMonitor(runtime_config)
        self._entries: deque[tuple[int, Micros, _TimedRequest]] = (
            deque()
        )  # number, duration, request
        self._next_entry_id = 0  # of all slow commands so far
        self.pending: list[tuple[PendingReply, _TimedRequest]] = []  # requests without a reply

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def is_enabled(self) -> bool:
        """Whether SLOWLOG or LATENCY needs the time of each answer."""
        return self._is_logging or self.latencies.is_enabled

    @property
    def _is_logging(self) -> bool:
        return self._runtime_config.slow_us >= 0 and self._runtime_config.slow_commands_max > 0

    def start_timing(self, connection: ClientConnection, words: list[bytes]) -> None:
        """Measure a request that the router has just taken."""
        asked = _TimedRequest(
            full_command_name(tuple(words[:2])),
            _truncate_args(words),
            self._turn.unix_ms // 1000,
            connection.remote_address.encode(),
            connection.client_name,
        )
        last = connection.pending[-1] if connection.pending else None
        if isinstance(last, PendingReply) and last.encoded_reply is None:
            self.pending.append((last, asked))
            transaction = _transaction_in(last)
            if transaction:
                self._transactions[transaction] = _TransactionTimer()
        elif not _was_rejected_or_queued(words, last):
            self._record(asked, 0)

    def on_transaction_progress(self, transaction: bytes, number: int) -> None:
        """See `KeyValueMachine.on_transaction_progress`."""
        progress = self._transactions.get(transaction) if self._transactions else None
        if progress is not None:
            progress.start_command(number, self._turn.now if self._clock is None else self._clock())

    def record_completed(self) -> None:
        """Look for answers in this turn, and list the slow ones."""
        waiting, self.pending = self.pending, []
        for slot, asked in waiting:
            if slot.encoded_reply is None:
                self.pending.append((slot, asked))
                continue
            transaction = _transaction_in(slot)
            progress = self._transactions.pop(transaction, None) if transaction else None
            if progress is None or not progress.durations_us:
                self._record(asked, self._turn.now - slot.received_at)
                continue
            for number, request in enumerate(decode_requests(transaction)):
                words = unwrap_envelope(request)
                one = attrs.evolve(
                    asked, command=full_command_name(words), args=_truncate_args(list(words))
                )
                self._record(one, progress.durations_us[number])

    def _record(self, asked: _TimedRequest, took_us: Micros) -> None:
        if self.latencies.is_enabled and asked.command != UNKNOWN_COMMAND_NAME:
            self.latencies.record(asked.command, took_us, asked.unix_s)
        if self._is_logging and took_us >= self._runtime_config.slow_us:
            self._entries.appendleft((self._next_entry_id, took_us, asked))
            self._next_entry_id += 1
            while len(self._entries) > self._runtime_config.slow_commands_max:
                self._entries.pop()

    def latest_entries(self, count: int) -> Reply:
        """The latest slow commands, as SLOWLOG GET returns them; -1: all."""
        shown = list(self._entries)[: count if count >= 0 else None]
        return tuple(
            (number, asked.unix_s, took_us, asked.args, asked.client_address, asked.client_name)
            for number, took_us, asked in shown
        )

    def reset(self) -> None:
        """Empty the list."""
        self._entries.clear()


def _was_rejected_or_queued(words: list[bytes], answer: PendingReply | bytes | None) -> bool:
    """Whether a command for the state machine was refused or queued."""
    command = find_command(words[0])
    is_at_once = isinstance(answer, bytes) and answer.startswith((b"-", b"+QUEUED"))
    return is_at_once and command is not None and command.runs_in_machine


def _transaction_in(slot: PendingReply) -> bytes:
    """The encoded commands of the transaction in a slot; empty if there is none."""
    for request in slot.requests:
        if TRANSACTION in request[:3]:
            return request[request.index(TRANSACTION) + 2]
    return b""


def _truncate_args(words: list[bytes]) -> tuple[bytes, ...]:
    """The words of a request, as SLOWLOG shows them: only the first ones, and only the beginning of long ones."""
    shown = words if len(words) <= _ARGS_MAX else words[: _ARGS_MAX - 1]
    cut = [
        word
        if len(word) <= _ARG_BYTES_MAX
        else b"%b... (%d more bytes)" % (word[:_ARG_BYTES_MAX], len(word) - _ARG_BYTES_MAX)
        for word in shown
    ]
    if len(shown) < len(words):
        cut.append(b"... (%d more arguments)" % (len(words) - len(shown)))
    return tuple(cut)
