"""Statistics of answered commands, for monitoring: their duration, and hits and misses of reads.

Responsible for counting the answers of each turn at its end. The duration begins when the request arrives. So it includes the
replication, but not the network to the client. Commands that need no state machine, such as PING, are not timed.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

from leto.kv import CHANGE_SETTINGS, CHANGE_USERS, find_command, unwrap_envelope
from leto.raft.types import Micros
from leto.resp import Request
from leto.server.log.pending import PendingRead, PendingReply

_CONTROL_COMMAND_NAMES: Final = {CHANGE_USERS: "acl|setuser", CHANGE_SETTINGS: "config|set"}
_NAME_CACHE_MAX: Final = 1_000  # different spellings of commands
# The leading bits of a duration that are kept: the error is less than an eighth.
_PRECISION_BITS: Final = 3

PERCENTILES: Final = (50, 99, 99.9)  # Redis's


class CommandStats:
    """The figures since the node began, or since CONFIG RESETSTAT.

    Args:
        clock: tells the time within a turn; without a clock, the work in a turn is not counted.
    """

    def __init__(self, clock: Callable[[], Micros] | None) -> None:
        self._clock = clock
        # The names of commands without subcommands, by the spelling of clients.
        self._name_cache: dict[bytes, str] = {}
        self.completed: list[
            PendingReply
        ] = []  # in this turn; connections write this and the next line
        self.received_bytes = self.sent_bytes = self.received_count = self.sent_count = 0
        self.reset()

    def reset(self) -> None:
        """Set all counts to zero."""
        self.hits = self.misses = 0
        self.received_bytes = self.sent_bytes = self.received_count = self.sent_count = 0
        self._total_us: dict[str, int] = defaultdict(int)
        # The number of calls, by command and rounded duration.
        self._histograms: dict[str, dict[int, int]] = defaultdict(dict)

    def end_turn(self, now: Micros) -> None:
        """Count the answers of this turn."""
        if not self.completed:
            return
        answered, self.completed = self.completed, []
        now = self._clock() if self._clock is not None else now
        alike, alike_since, alike_count = "", now, 0  # equal commands in a row are counted together
        for slot in answered:
            requests, since = slot.requests, slot.received_at
            if not requests:
                continue  # the slot only made others wait
            word, count = requests[0][0], len(requests)
            name = self._name_cache.get(word, "")
            if count > 1 and any(request[0] != word for request in requests):
                name = ""
            if isinstance(slot, PendingRead):
                if name == "get":  # a null reply means that there was no such key
                    self.misses += slot.null_count
                    self.hits += count - slot.null_count
                else:
                    self.count_keyspace_hits(requests)
            if not name:
                for request in requests:
                    self._record_calls(self._command_name(request), now - since, 1)
            elif name == alike and since == alike_since:
                alike_count += count
            else:
                self._record_calls(alike, now - alike_since, alike_count)
                alike, alike_since, alike_count = name, since, count
        self._record_calls(alike, now - alike_since, alike_count)

    def _record_calls(self, name: str, took_us: Micros, count: int) -> None:
        if not count:
            return
        self._total_us[name] += took_us * count
        counts, shift = self._histograms[name], max(0, took_us.bit_length() - _PRECISION_BITS)
        time = took_us >> shift << shift
        counts[time] = counts.get(time, 0) + count

    def _command_name(self, request: Request) -> str:
        word = unwrap_envelope(request)[0]
        command = find_command(word)
        if command is None:  # a word of the server's own, in place of the client's command
            return _CONTROL_COMMAND_NAMES.get(word, "exec")
        if (
            word is request[0]
            and not command.subcommands
            and len(self._name_cache) < _NAME_CACHE_MAX
        ):
            self._name_cache[word] = command.name
        return command.subcommand_of(unwrap_envelope(request)).name

    def count_keyspace_hits(self, requests: list[Request]) -> None:
        """Count the hits and misses of these reads: only `leto.server.keys` has keys."""

    def total_duration_us(self, command: str) -> Micros:
        """The total duration of a command's calls."""
        return self._total_us.get(command, 0)

    def percentiles(self) -> Iterator[tuple[str, list[float]]]:
        """For each command, the durations in microseconds at the `PERCENTILES`."""
        for name, counts in sorted(self._histograms.items()):
            times, total = sorted(counts), sum(counts.values())
            yield (
                name,
                [
                    _duration_at_rank(times, counts, total * percent / 100)
                    for percent in PERCENTILES
                ],
            )


def _duration_at_rank(times: list[int], counts: dict[int, int], wanted: float) -> float:
    """The shortest duration within which so many calls were answered."""
    seen = 0
    for time in times:
        seen += counts[time]
        if seen >= wanted:
            return float(time)
    return float(times[-1])
