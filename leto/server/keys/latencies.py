"""The data of LATENCY: how long clients have waited for the answers to each command.

Responsible for the histogram of each command, and for the moments in which an answer took longer than the setting
latency-monitor-threshold. While that is 0, nothing is counted. `slow_commands` measures the times.
"""

from collections import deque
from typing import Final

from leto.raft.types import Micros
from leto.resp import MapReply, Reply
from leto.server.runtime_config import RuntimeConfig

_EVENT: Final = b"command"  # the only one of Redis's events that Leto has
_SPIKES_MAX: Final = 160  # Redis's


class LatencyMonitor:
    """The latencies of this node's clients."""

    def __init__(self, runtime_config: RuntimeConfig) -> None:
        self._runtime_config = runtime_config
        self._histograms: dict[
            str, dict[int, int]
        ] = {}  # by command, and by the log of microseconds
        self._spikes: deque[tuple[int, int]] = deque(maxlen=_SPIKES_MAX)  # seconds, milliseconds
        self._longest_ms = 0

    @property
    def is_enabled(self) -> bool:
        """Whether latencies are counted."""
        return self._runtime_config.latency_ms > 0

    def record(self, command: str, took_us: Micros, unix_s: int) -> None:
        """Count an answer."""
        counts = self._histograms.setdefault(command, {})
        counts[took_us.bit_length()] = counts.get(took_us.bit_length(), 0) + 1
        took_ms = took_us // 1000
        if took_ms >= self._runtime_config.latency_ms:
            self._spikes.append((unix_s, took_ms))
            self._longest_ms = max(self._longest_ms, took_ms)

    def histogram(self, commands: list[str]) -> Reply:
        """The histograms of these commands, or of all."""
        wanted = [
            name
            for name in self._histograms
            if not commands or name in commands or name.partition("|")[0] in commands
        ]
        return MapReply(tuple([(name.encode(), self._describe_histogram(name)) for name in wanted]))

    def _describe_histogram(self, command: str) -> Reply:
        up_to: dict[int, Reply] = {}
        total = 0
        for bits, count in sorted(self._histograms[command].items()):
            total += count
            up_to[1 << bits] = total
        return MapReply(((b"calls", total), (b"histogram_usec", MapReply(tuple(up_to.items())))))

    def latest(self) -> Reply:
        """The latest slow moment, and the longest time."""
        return tuple([(_EVENT, *self._spikes[-1], self._longest_ms)] if self._spikes else [])

    def history(self, event: bytes) -> Reply:
        """All slow moments."""
        return tuple(self._spikes) if event.lower() == _EVENT else ()

    def reset(self, events: tuple[bytes, ...]) -> int:
        """Forget the slow moments; return the number of events that had some."""
        if not self._spikes or (events and _EVENT not in [event.lower() for event in events]):
            return 0
        self._spikes.clear()
        self._longest_ms = 0
        return 1

    def reset_histograms(self) -> None:
        """Forget the histograms."""
        self._histograms.clear()
