"""Counts of connections, commands and errors, for INFO."""

from collections import defaultdict
from typing import Final

from leto.kv import find_command, unwrap_envelope
from leto.resp import ErrorReply, Request
from leto.server.clients.command_stats import CommandStats
from leto.server.host.turn import Turn

_RATE_WINDOW_US: Final = 100_000  # Redis's
_ERROR_KINDS_MAX: Final = 128  # Redis's


class Statistics:
    """The counts since the node began, or since CONFIG RESETSTAT."""

    def __init__(self, turn: Turn, command_stats: CommandStats) -> None:
        self._turn = turn
        self.command_stats = command_stats  # of answered commands
        self.calls: dict[str, int] = defaultdict(int)  # by command; the router writes this
        self.rejected_calls: dict[str, int] = defaultdict(int)  # and these, which it has refused
        self.script_calls: dict[str, int] = {}  # written by the state machine
        self.reset()

    def reset(self) -> None:
        """Set all counts to zero."""
        self.accepted_count = self.rejected_count = self.request_count = 0
        self.calls.clear()
        self.rejected_calls.clear()
        self.script_calls.clear()
        self.failed_calls: dict[str, int] = defaultdict(int)  # by command
        self.error_counts: dict[str, int] = defaultdict(int)  # by their first word
        self.command_stats.reset()
        # The requests per second, when they were counted, and `request_count` at that time.
        self._rate_sample = (0, self._turn.now, 0)

    def requests_per_second(self) -> int:
        """The average number of requests per second since the last call."""
        rate, since, counted = self._rate_sample
        passed_us = self._turn.now - since
        if passed_us >= _RATE_WINDOW_US:
            rate = (self.request_count - counted) * 1_000_000 // passed_us
            self._rate_sample = rate, self._turn.now, self.request_count
        return rate

    def count_error(self, error: ErrorReply, request: Request = ()) -> None:
        """Count an error reply; `request`: the failed request, unless it was refused before."""
        kind = error.message.partition(" ")[0]
        # The number of kinds is limited, because scripts can invent errors.
        if kind in self.error_counts or len(self.error_counts) < _ERROR_KINDS_MAX:
            self.error_counts[kind] += 1
        command = find_command(unwrap_envelope(request)[0]) if request else None
        if command is not None:
            self.failed_calls[command.name] += 1
