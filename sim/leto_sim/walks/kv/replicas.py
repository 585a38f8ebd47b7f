"""A leader's and a follower's key-value machine, which apply the same log.

Only the leader serves reads and runs scripts, and only the follower restores snapshots. Neither may
make a difference: their replies and their states must stay identical.
"""

from collections.abc import Iterator, Sequence
from random import Random

import attrs

from leto.control_commands import level_command
from leto.kv import DirtyKeys, KeyValueMachine
from leto.kv.lua import Sandbox
from leto.kv.script_effects import has_script
from leto.levels import COMMAND_LEVEL
from leto.resp import RESP3, Reply, Request, encode_reply
from leto.steps import run_steps, run_to_end
from leto_sim.checkers.state_machine import DETERMINISM, SAME_CONTENT
from leto_sim.server_level.key_comparison import format_snapshot_diff
from leto_sim.world.result import PropertyViolated

ENTRY_BYTES_MAX = 1 << 24


@attrs.frozen
class _Entry:
    """A log entry, with the leader's encoded replies."""

    stamp_ms: int
    requests: Sequence[Request]
    replies: Sequence[bytes]


class Replica:
    """A machine with the hooks through which a server learns of changes."""

    def __init__(self, sandbox: Sandbox, *, notifies: bool) -> None:
        """Create a machine that tracks changed keys, with keyspace notifications if `notifies`."""
        self.machine = KeyValueMachine(sandbox=sandbox)
        self.dirty_keys: DirtyKeys = {}
        self.machine.track_dirty_keys(self.dirty_keys)
        self._entry_point = self.machine.configure_keyspace_events("AKEn" if notifies else "")

    def apply(self, index: int, stamp_ms: int, requests: Sequence[Request]) -> list[Reply]:
        """Apply the log entry at `index`, whose timestamp is `stamp_ms`, and return its replies."""
        self.machine.begin_entry(index)
        run_to_end(self._entry_point.advance_time(stamp_ms))
        return [run_to_end(self._entry_point.begin(request, stamp_ms)) for request in requests]


class Replicas:
    """Two replicas, their log, and the snapshot that is being written, if any."""

    def __init__(self, now_ms: int, *, notifies: bool) -> None:
        """Create both replicas, and commit the entry that enables the latest command behaviour."""
        sandbox = self.sandbox = Sandbox()
        self.leader = Replica(sandbox, notifies=notifies)
        self._follower = Replica(sandbox, notifies=False)
        self._log: list[_Entry] = []
        # The snapshot's index, the chunks that were read so far, and the remaining ones.
        self._snapshot: tuple[int, list[bytes], Iterator[bytes]] | None = None
        self.commit([level_command(COMMAND_LEVEL)], now_ms)

    def commit(
        self, requests: Sequence[Request], now_ms: int, bytes_max: int = ENTRY_BYTES_MAX
    ) -> Sequence[Reply]:
        """Run scripts at the leader, apply the entry on both replicas, and return its replies."""
        if any(map(has_script, requests)):
            effects = self.leader.machine.prepare(now_ms, bytes_max)
            requests = run_steps(effects.rewrite_requests(requests))
        replies = self.leader.apply(len(self._log) + 1, now_ms, requests)
        self._log.append(_Entry(now_ms, requests, _encoded(replies)))
        self._replay_from(len(self._log))
        return replies

    def swap_roles(self) -> None:
        self.leader, self._follower = self._follower, self.leader

    def continue_snapshot(self, rng: Random) -> None:
        """Start a snapshot, or read more of it. When it is complete, the follower restores it."""
        if self._snapshot is None:
            source = rng.choice((self.leader, self._follower)).machine
            self._snapshot = len(self._log), [], source.snapshot(rng.choice((1, 100, 1 << 16)))
            if rng.randrange(2):
                return
        index, chunks, rest = self._snapshot
        if not rng.randrange(3) and (chunk := next(rest, None)) is not None:
            chunks.append(chunk)
            return
        content, self._snapshot = b"".join((*chunks, *rest)), None
        machine, size = self._follower.machine, rng.choice((7, 100, 1 << 20))
        if not rng.randrange(8):  # a restore that is abandoned for another snapshot
            machine.begin_restore()
            machine.restore_chunk(content[: rng.randrange(len(content))])
        machine.begin_restore()
        for offset in range(0, len(content), size):
            machine.restore_chunk(content[offset : offset + size])
        machine.finish_restore()
        self._replay_from(index + 1)
        self.compare()

    def compare(self) -> None:
        """Check that both replicas have the same state, including its order and its sessions."""
        leader_snapshot, follower_snapshot = (
            b"".join(r.machine.snapshot()) for r in (self.leader, self._follower)
        )
        if leader_snapshot != follower_snapshot:
            leader, follower = format_snapshot_diff(leader_snapshot, follower_snapshot)
            raise PropertyViolated(
                SAME_CONTENT, f"the leader has {leader}, the follower {follower}"
            )

    def _replay_from(self, first_index: int) -> None:
        """Apply the log from `first_index` on the follower; fail unless it replies as the leader
        did.
        """
        for index, entry in enumerate(self._log[first_index - 1 :], first_index):
            replies = _encoded(self._follower.apply(index, entry.stamp_ms, entry.requests))
            if replies != entry.replies:
                explanation = f"{entry.requests!r:.300} returns {entry.replies} and {replies}"
                raise PropertyViolated(DETERMINISM, explanation)


def _encoded(replies: Sequence[Reply]) -> list[bytes]:
    return [encode_reply(reply, RESP3) for reply in replies]
