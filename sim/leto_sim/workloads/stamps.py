"""The time that a sender puts before a call, so that `now_ms` follows the virtual time.

A stamp is absolute, so a lost call loses no time, and concurrent calls add none. As in a real
cluster, `now_ms` never goes back.
"""

import re
from typing import Final

from leto.raft.types import Micros
from leto_sim.workloads.time_steps import START_MS
from leto_sim.world.time import MS

_STAMP: Final = re.compile(rb"~at\[(\d+)\]")


def to_clock_ms(now_us: Micros) -> int:
    """Convert a virtual time to milliseconds since 1970."""
    return START_MS + int(now_us // MS)


def add_stamp(data: bytes, clock_ms: int, header_bytes: int = 0) -> bytes:
    """Put a stamp before the command in `data`, which starts after a workload's header."""
    return b"%b~at[%d]%b" % (data[:header_bytes], clock_ms, data[header_bytes:])


def split_stamp(data: bytes, header_bytes: int = 0) -> tuple[int, bytes]:
    """Undo `add_stamp`: return the time, or 0 if there is no stamp, and the data without it."""
    if (stamp := _STAMP.match(data, header_bytes)) is None:
        return 0, data
    return int(stamp[1]), data[:header_bytes] + data[stamp.end() :]
