"""Statistics of answered commands, for monitoring: their duration, and hits and misses of reads.

Responsible for counting the answers of each turn at its end. The duration begins when the request arrives. So it includes the
replication, but not the network to the client. Commands that need no state machine, such as PING, are not timed.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

from leto.kv import CHANGE_SETTINGS, CHANGE_USERS, command_in, find_command
from leto.raft.types import Micros
from leto.resp import Request
from leto.server.log.slots import ReadSlot, Slot

_OF_THE_SERVER: Final = {CHANGE_USERS: "acl|setuser", CHANGE_SETTINGS: "config|set"}
_WORDS_MAX: Final = 1_000  # different spellings of commands
# The leading bits of a duration that are kept: the error is less than an eighth.
_FINE_BITS: Final = 3

PERCENTILES: Final = (50, 99, 99.9)  # Redis's


class Figures:
    """The figures since the node began, or since CONFIG RESETSTAT.

    Args:
        clock: tells the time within a turn; without a clock, the work in a turn is not counted.
    """

    def __init__(self, clock: Callable[[], Micros] | None) -> None:
        self._clock = clock
        # The names of commands without subcommands, by the spelling of clients.
        self._names: dict[bytes, str] = {}
        self.answered: list[Slot] = []  # in this turn; connections write this and the next line
        self.received_bytes = self.sent_bytes = self.received_count = self.sent_count = 0
        self.reset()

    def reset(self) -> None:
        """Set all counts to zero."""
        self.hits = self.misses = 0
        self.received_bytes = self.sent_bytes = self.received_count = self.sent_count = 0
        self._took_us: dict[str, int] = defaultdict(int)
        # The number of calls, by command and rounded duration.
        self._counts: dict[str, dict[int, int]] = defaultdict(dict)

    def end_turn(self, now: Micros) -> None:
        """Count the answers of this turn."""
        if not self.answered:
            return
        answered, self.answered = self.answered, []
        now = self._clock() if self._clock is not None else now
        alike, alike_since, alike_count = "", now, 0  # equal commands in a row are counted together
        for slot in answered:
            requests, since = slot.requests, slot.since
            if not requests:
                continue  # the slot only made others wait
            word, count = requests[0][0], len(requests)
            name = self._names.get(word, "")
            if count > 1 and any(request[0] != word for request in requests):
                name = ""
            if isinstance(slot, ReadSlot):
                if name == "get":  # a null reply means that there was no such key
                    self.misses += slot.null_count
                    self.hits += count - slot.null_count
                else:
                    self.look_up(requests)
            if not name:
                for request in requests:
                    self._count(self._name_of(request), now - since, 1)
            elif name == alike and since == alike_since:
                alike_count += count
            else:
                self._count(alike, now - alike_since, alike_count)
                alike, alike_since, alike_count = name, since, count
        self._count(alike, now - alike_since, alike_count)

    def _count(self, name: str, took_us: Micros, count: int) -> None:
        if not count:
            return
        self._took_us[name] += took_us * count
        counts, shift = self._counts[name], max(0, took_us.bit_length() - _FINE_BITS)
        time = took_us >> shift << shift
        counts[time] = counts.get(time, 0) + count

    def _name_of(self, request: Request) -> str:
        word = command_in(request)[0]
        command = find_command(word)
        if command is None:  # a word of the server's own, in place of the client's command
            return _OF_THE_SERVER.get(word, "exec")
        if word is request[0] and not command.subcommands and len(self._names) < _WORDS_MAX:
            self._names[word] = command.name
        return command.asked(command_in(request)).name

    def look_up(self, requests: list[Request]) -> None:
        """Count the hits and misses of these reads: only `leto.server.keys` has keys."""

    def took_us(self, command: str) -> Micros:
        """The total duration of a command's calls."""
        return self._took_us.get(command, 0)

    def percentiles(self) -> Iterator[tuple[str, list[float]]]:
        """For each command, the durations in microseconds at the `PERCENTILES`."""
        for name, counts in sorted(self._counts.items()):
            times, total = sorted(counts), sum(counts.values())
            yield name, [_within(times, counts, total * percent / 100) for percent in PERCENTILES]


def _within(times: list[int], counts: dict[int, int], wanted: float) -> float:
    """The shortest duration within which so many calls were answered."""
    seen = 0
    for time in times:
        seen += counts[time]
        if seen >= wanted:
            return float(time)
    return float(times[-1])
