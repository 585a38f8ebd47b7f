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

from leto.kv import TRANSACTION, command_in, find_command, requests_in
from leto.raft.types import Micros
from leto.resp import Reply
from leto.server.adjustable import Adjustable
from leto.server.clients.connections import ClientConnection
from leto.server.clients.description import UNKNOWN, command_of
from leto.server.host.turn import Turn
from leto.server.keys.latencies import Latencies
from leto.server.log.slots import Slot

_WORDS_MAX: Final = 32  # of a command; Redis's
_WORD_BYTES_MAX: Final = 128


@attrs.frozen
class _Asked:
    """A request that waits for its reply, or is in the list."""

    command: str
    words: tuple[bytes, ...]
    unix_s: int
    client: bytes
    client_name: bytes


class _Progress:
    """The time of each command of a transaction so far."""

    def __init__(self) -> None:
        self.took_us: dict[int, Micros] = defaultdict(int)
        self._number = -1  # of the command that is being done
        self._since: Micros = 0

    def go_on(self, number: int, now: Micros) -> None:
        """The transaction continues with the command of that number."""
        if self._number >= 0:
            self.took_us[self._number] += now - self._since
        self._number, self._since = number, now


class SlowCommands:
    """The slow commands of this node's clients, the latest first."""

    def __init__(
        self, turn: Turn, adjustable: Adjustable, clock: Callable[[], Micros] | None = None
    ) -> None:
        self._turn = turn
        self._clock = clock  # the time within a turn
        # The transactions under way, by their encoded commands.
        self._transactions: dict[bytes, _Progress] = {}
        self._adjustable = adjustable
        self.latencies = Latencies(adjustable)
        self._found: deque[tuple[int, Micros, _Asked]] = deque()  # number, duration, request
        self._count = 0  # of all slow commands so far
        self.open: list[tuple[Slot, _Asked]] = []  # requests without a reply

    def __len__(self) -> int:
        return len(self._found)

    @property
    def is_on(self) -> bool:
        """Whether SLOWLOG or LATENCY needs the time of each answer."""
        return self._is_logging or self.latencies.is_on

    @property
    def _is_logging(self) -> bool:
        return self._adjustable.slow_us >= 0 and self._adjustable.slow_commands_max > 0

    def note(self, connection: ClientConnection, words: list[bytes]) -> None:
        """Measure a request that the router has just taken."""
        asked = _Asked(
            command_of(tuple(words[:2])),
            _short(words),
            self._turn.unix_ms // 1000,
            connection.remote.encode(),
            connection.client_name,
        )
        last = connection.owed[-1] if connection.owed else None
        if isinstance(last, Slot) and last.encoded is None:
            self.open.append((last, asked))
            transaction = _transaction_in(last)
            if transaction:
                self._transactions[transaction] = _Progress()
        elif not _was_not_done(words, last):
            self._keep(asked, 0)

    def show_progress(self, transaction: bytes, number: int) -> None:
        """See `KeyValueMachine.show_progress`."""
        progress = self._transactions.get(transaction) if self._transactions else None
        if progress is not None:
            progress.go_on(number, self._turn.now if self._clock is None else self._clock())

    def look(self) -> None:
        """Look for answers in this turn, and list the slow ones."""
        waiting, self.open = self.open, []
        for slot, asked in waiting:
            if slot.encoded is None:
                self.open.append((slot, asked))
                continue
            transaction = _transaction_in(slot)
            progress = self._transactions.pop(transaction, None) if transaction else None
            if progress is None or not progress.took_us:
                self._keep(asked, self._turn.now - slot.since)
                continue
            for number, request in enumerate(requests_in(transaction)):
                words = command_in(request)
                one = attrs.evolve(asked, command=command_of(words), words=_short(list(words)))
                self._keep(one, progress.took_us[number])

    def _keep(self, asked: _Asked, took_us: Micros) -> None:
        if self.latencies.is_on and asked.command != UNKNOWN:
            self.latencies.count(asked.command, took_us, asked.unix_s)
        if self._is_logging and took_us >= self._adjustable.slow_us:
            self._found.appendleft((self._count, took_us, asked))
            self._count += 1
            while len(self._found) > self._adjustable.slow_commands_max:
                self._found.pop()

    def last(self, count: int) -> Reply:
        """The latest slow commands, as SLOWLOG GET returns them; -1: all."""
        shown = list(self._found)[: count if count >= 0 else None]
        return tuple(
            (number, asked.unix_s, took_us, asked.words, asked.client, asked.client_name)
            for number, took_us, asked in shown
        )

    def reset(self) -> None:
        """Empty the list."""
        self._found.clear()


def _was_not_done(words: list[bytes], answer: Slot | bytes | None) -> bool:
    """Whether a command for the state machine was refused or queued."""
    command = find_command(words[0])
    is_at_once = isinstance(answer, bytes) and answer.startswith((b"-", b"+QUEUED"))
    return is_at_once and command is not None and command.is_executed


def _transaction_in(slot: Slot) -> bytes:
    """The encoded commands of the transaction in a slot; empty if there is none."""
    for request in slot.requests:
        if TRANSACTION in request[:3]:
            return request[request.index(TRANSACTION) + 2]
    return b""


def _short(words: list[bytes]) -> tuple[bytes, ...]:
    """The words of a request, as SLOWLOG shows them: only the first ones, and only the beginning of long ones."""
    shown = words if len(words) <= _WORDS_MAX else words[: _WORDS_MAX - 1]
    cut = [
        word
        if len(word) <= _WORD_BYTES_MAX
        else b"%b... (%d more bytes)" % (word[:_WORD_BYTES_MAX], len(word) - _WORD_BYTES_MAX)
        for word in shown
    ]
    if len(shown) < len(words):
        cut.append(b"... (%d more arguments)" % (len(words) - len(shown)))
    return tuple(cut)
