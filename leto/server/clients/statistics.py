"""Counters of connections, commands and errors, for INFO."""

from collections import defaultdict
from typing import Final

from leto.kv import find_command, unwrap_envelope
from leto.resp import ErrorReply, Request
from leto.server.clients.command_stats import CommandStats
from leto.server.host.turn import Turn

_RATE_WINDOW_US: Final = 100_000  # as in Redis
_ERROR_KINDS_MAX: Final = 128  # as in Redis


class Statistics:
    """The counters since the node started, or since CONFIG RESETSTAT."""

    def __init__(self, turn: Turn, command_stats: CommandStats) -> None:
        self._turn = turn
        self.command_stats = command_stats  # latencies of completed commands
        self.calls: dict[str, int] = defaultdict(int)  # by command; updated by the router
        self.rejected_calls: dict[str, int] = defaultdict(int)  # updated by the router
        self.script_calls: dict[str, int] = {}  # updated by the state machine
        self.reset()

    def reset(self) -> None:
        """Reset all counters."""
        self.accepted_count = self.rejected_count = self.request_count = 0
        self.calls.clear()
        self.rejected_calls.clear()
        self.script_calls.clear()
        self.failed_calls: dict[str, int] = defaultdict(int)  # by command
        self.error_counts: dict[str, int] = defaultdict(int)  # by error code, such as ERR
        self.command_stats.reset()
        # The last sample: the rate, when it was computed, and `request_count` at that time.
        self._rate_sample = (0, self._turn.now, 0)

    def requests_per_second(self) -> int:
        """Return the average request rate since the last sample, taking at most one per 100 ms."""
        rate, sampled_at, sampled_count = self._rate_sample
        elapsed_us = self._turn.now - sampled_at
        if elapsed_us >= _RATE_WINDOW_US:
            rate = (self.request_count - sampled_count) * 1_000_000 // elapsed_us
            self._rate_sample = rate, self._turn.now, self.request_count
        return rate

    def count_error(self, error: ErrorReply, request: Request = ()) -> None:
        """Count an error reply by its code, and as a failed call of `request` if that is given."""
        code = error.message.partition(" ")[0]
        # Limit the number of codes, because scripts can return arbitrary errors.
        if code in self.error_counts or len(self.error_counts) < _ERROR_KINDS_MAX:
            self.error_counts[code] += 1
        command = find_command(unwrap_envelope(request)[0]) if request else None
        if command is not None:
            self.failed_calls[command.name] += 1
