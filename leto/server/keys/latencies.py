"""The data behind the LATENCY command: a histogram per command, and recent latency spikes.

A spike is a reply that took at least `latency-monitor-threshold` milliseconds. While that setting
is 0, nothing is recorded. `slowlog` measures the durations.
"""

from collections import deque
from typing import Final

from leto.raft.types import Micros
from leto.resp import MapReply, Reply
from leto.server.runtime_config import RuntimeConfig

_EVENT: Final = b"command"  # the only one of Redis's latency events that Leto has
_SPIKES_MAX: Final = 160  # as in Redis


class LatencyMonitor:
    """The latency histograms and spikes of this node's clients."""

    def __init__(self, runtime_config: RuntimeConfig) -> None:
        self._runtime_config = runtime_config
        # For each command, the number of calls by the bit length of their duration in microseconds.
        self._histograms: dict[str, dict[int, int]] = {}
        # (Unix time in seconds, duration in milliseconds).
        self._spikes: deque[tuple[int, int]] = deque(maxlen=_SPIKES_MAX)
        self._longest_ms = 0

    @property
    def is_enabled(self) -> bool:
        """True if latencies are being recorded."""
        return self._runtime_config.latency_ms > 0

    def record(self, command: str, duration_us: Micros, unix_s: int) -> None:
        """Add a duration to the command's histogram; record a spike if it is long enough."""
        counts = self._histograms.setdefault(command, {})
        counts[duration_us.bit_length()] = counts.get(duration_us.bit_length(), 0) + 1
        duration_ms = duration_us // 1000
        if duration_ms >= self._runtime_config.latency_ms:
            self._spikes.append((unix_s, duration_ms))
            self._longest_ms = max(self._longest_ms, duration_ms)

    def histogram(self, commands: list[str]) -> Reply:
        """Build the reply to LATENCY HISTOGRAM for these commands, or for all if none is given."""
        wanted = [
            name
            for name in self._histograms
            if not commands or name in commands or name.partition("|")[0] in commands
        ]
        return MapReply(tuple([(name.encode(), self._describe_histogram(name)) for name in wanted]))

    def _describe_histogram(self, command: str) -> Reply:
        """Format a command's histogram as cumulative counts at power-of-two bounds."""
        cumulative_counts: dict[int, Reply] = {}
        total = 0
        for bits, count in sorted(self._histograms[command].items()):
            total += count
            cumulative_counts[1 << bits] = total
        return MapReply(
            ((b"calls", total), (b"histogram_usec", MapReply(tuple(cumulative_counts.items()))))
        )

    def latest(self) -> Reply:
        """Build the reply to LATENCY LATEST: the latest spike, and the longest duration."""
        return tuple([(_EVENT, *self._spikes[-1], self._longest_ms)] if self._spikes else [])

    def history(self, event: bytes) -> Reply:
        """Build the reply to LATENCY HISTORY: all recorded spikes of the event."""
        return tuple(self._spikes) if event.lower() == _EVENT else ()

    def reset(self, events: tuple[bytes, ...]) -> int:
        """Serve LATENCY RESET: clear the spikes, and return the number of events that had any."""
        if not self._spikes or (events and _EVENT not in [event.lower() for event in events]):
            return 0
        self._spikes.clear()
        self._longest_ms = 0
        return 1

    def reset_histograms(self) -> None:
        """Clear the histograms, for CONFIG RESETSTAT."""
        self._histograms.clear()
