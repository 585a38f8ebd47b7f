"""The search for a FLUSHALL that a rollback would undo in only some shards.

Each shard logs such a command at a time of its own, and the operator may have seen a later one.
"""

from typing import Final

from leto.kv.requests.envelope import unwrap_envelope
from leto.raft.entries import Command
from leto.server.log.entries import decode_entry_requests, decode_stamp
from leto_adapters.archive.folders import format_time
from leto_adapters.restoring.point_in_time import State

_SPREAD_MS: Final = 10_000  # enough for an election in one shard, and for skewed clocks
_FLUSHES: Final = (b"FLUSHALL", b"FLUSHDB")


def warn_of_recent_flush(state: State, moment_ms: int) -> list[str]:
    """Return a warning if a shard's state has a flush from just before the moment."""
    since_ms, source, correction_ms = moment_ms - _SPREAD_MS, state.source, state.correction_ms
    earlier = [each.entry_index for each in source.outline.samples if 0 < each.unix_ms < since_ms]
    for entry in source.read_entries_after(max(earlier, default=0)):
        if entry.id.index > state.index:
            break
        if not isinstance(entry.payload, Command):
            continue
        unix_ms = decode_stamp(entry.payload.data) + correction_ms
        for request in decode_entry_requests(entry.payload.data) if unix_ms >= since_ms else ():
            if (name := unwrap_envelope(request)[0].upper()) in _FLUSHES:
                warning = (
                    f"this rollback does not undo a {name.decode()} that reached the shard of"
                    f" {source.node_name} {moment_ms - unix_ms} ms before that moment. To undo it"
                    f" there too, pass --before {format_time(unix_ms)}"
                )
                return [warning]
    return []
