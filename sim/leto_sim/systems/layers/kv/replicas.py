"""A leader's and a follower's key-value machine, which apply the same log.

Only the leader serves reads and runs scripts, and only the follower restores snapshots. Neither may
make a difference: their replies and their states must stay identical.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

import attrs

from leto.control_commands import level_command
from leto.kv import DirtyKeys, KeyValueMachine
from leto.kv.hooks import NO_NODE_HOOKS
from leto.kv.lua import Sandbox
from leto.kv.script_effects import has_script
from leto.kv.storage.meter import Headroom
from leto.levels import COMMAND_LEVEL
from leto.resp import RESP3, ErrorReply, Reply, Request, encode_reply
from leto.steps import run_steps, run_to_end
from leto_sim.checkers.state_machine import DETERMINISM, SAME_CONTENT
from leto_sim.systems.servers.checks.key_comparison import format_snapshot_diff
from leto_sim.world.result import PropertyViolated

MEMORY_ADDS_UP: Final = "the memory estimate depends only on the data, not on its history"
ENTRY_BYTES_MAX = 1 << 24
_PLENTY_OF_MEMORY = Headroom()


@attrs.frozen
class _Entry:
    """A log entry, with the leader's encoded replies."""

    stamp_ms: int
    requests: Sequence[Request]
    replies: Sequence[bytes]


class KeyValueReplica:
    """A key-value state machine, set up to report changed keys as it does in a server."""

    def __init__(self, sandbox: Sandbox, *, notifies: bool) -> None:
        """Create an empty state machine.

        It records each key that it changes in `dirty_keys`, from which a server would invalidate
        client-side caches.

        Args:
            sandbox: The Lua sandbox that runs scripts.
            notifies: Whether to enable keyspace notifications (`notify-keyspace-events AKEn`).
                Requests then go through a wrapper of the machine that emits them.
        """
        self.state_machine = KeyValueMachine(sandbox=sandbox)
        self.dirty_keys: DirtyKeys = {}
        self.state_machine.track_dirty_keys(self.dirty_keys)
        self._request_executor = self.state_machine.configure_keyspace_events(
            "AKEn" if notifies else ""
        )

    def apply(self, index: int, stamp_ms: int, requests: Sequence[Request]) -> list[Reply]:
        """Apply the log entry at `index`, whose timestamp is `stamp_ms`, and return its replies.

        First expire the keys that are due by then. `run_to_end` completes work that a server would
        spread over several iterations of its event loop.
        """
        self.state_machine.begin_entry(index)
        run_to_end(self._request_executor.advance_time(stamp_ms))
        return [run_to_end(self._request_executor.begin(request, stamp_ms)) for request in requests]


class Replicas:
    """Two replicas, their log, and the snapshot that is being written, if any."""

    def __init__(self, now_ms: int, *, notifies: bool) -> None:
        """Create both replicas, and commit the entry that enables the latest command behaviour.

        `now_ms` is that entry's timestamp. With `notifies`, the first leader emits keyspace
        notifications; the other replica never does.
        """
        sandbox = self.sandbox = Sandbox()
        self.leader = KeyValueReplica(sandbox, notifies=notifies)
        self._follower = KeyValueReplica(sandbox, notifies=False)
        self._log: list[_Entry] = []
        # The snapshot's index, the chunks that were read so far, and the remaining ones.
        self._snapshot: tuple[int, list[bytes], Iterator[bytes]] | None = None
        self.commit([level_command(COMMAND_LEVEL)], now_ms)

    def commit(
        self,
        requests: Sequence[Request],
        now_ms: int,
        bytes_max: int = ENTRY_BYTES_MAX,
        growth_error: ErrorReply | None = None,
        headroom: Headroom = _PLENTY_OF_MEMORY,
    ) -> Sequence[Reply]:
        """Apply the requests as one log entry on both replicas, and return the leader's replies.

        Scripts run only at the leader, beforehand, and are replaced in the entry by the writes that
        they made. `bytes_max` limits the size of those writes. `now_ms` is the entry's timestamp.
        With `growth_error`, memory or a disk is full. The leader also replaces the requests that
        need more memory than `headroom` with their rejections.
        """
        needs_rewriting = headroom != _PLENTY_OF_MEMORY or any(map(has_script, requests))
        if needs_rewriting and self.leader.state_machine.needs_preparation:
            self.leader.state_machine.attach(
                attrs.evolve(NO_NODE_HOOKS, memory_headroom=lambda: headroom)
            )
            effects = self.leader.state_machine.prepare(now_ms, bytes_max)
            requests = run_steps(effects.rewrite_requests(requests, growth_error))
        replies = self.leader.apply(len(self._log) + 1, now_ms, requests)
        self._log.append(_Entry(now_ms, requests, _encoded(replies)))
        self._replay_from(len(self._log))
        return replies

    def swap_roles(self) -> None:
        """Make the follower the leader, and the leader the follower."""
        self.leader, self._follower = self._follower, self.leader

    def continue_snapshot(self, rng: Random) -> None:
        """Start a snapshot, or read more of it. When it is complete, the follower restores it.

        A call reads nothing, one chunk or all remaining chunks, at random, so that writes happen in
        between.
        """
        if self._snapshot is None:
            self._snapshot = self._start_snapshot(rng)
            if rng.randrange(2):
                return
        _, chunks, unread_chunks = self._snapshot
        if not rng.randrange(3) and (chunk := next(unread_chunks, None)) is not None:
            chunks.append(chunk)
        else:
            self.finish_snapshot(rng)

    def _start_snapshot(self, rng: Random) -> tuple[int, list[bytes], Iterator[bytes]]:
        """Begin a snapshot of either replica; return its index, no chunks yet, and an iterator."""
        source = rng.choice((self.leader, self._follower)).state_machine
        return len(self._log), [], source.snapshot(rng.choice((1, 100, 1 << 16)))

    def finish_snapshot(self, rng: Random) -> None:
        """Let the follower restore the snapshot that is being written, or else a new one.

        It gets the content in chunks of a random size, and applies the later log entries again.
        Then it must equal the leader.
        """
        index, chunks, unread_chunks = self._snapshot or self._start_snapshot(rng)
        content, self._snapshot = b"".join((*chunks, *unread_chunks)), None
        machine, chunk_bytes = self._follower.state_machine, rng.choice((7, 100, 1 << 20))
        if not rng.randrange(8):  # a restore that is abandoned for another snapshot
            machine.begin_restore()
            machine.restore_chunk(content[: rng.randrange(len(content))])
        machine.begin_restore()
        for offset in range(0, len(content), chunk_bytes):
            machine.restore_chunk(content[offset : offset + chunk_bytes])
        machine.finish_restore()
        self._replay_from(index + 1)
        self.compare()
        check_memory_estimate(self.leader.state_machine, machine)

    def compare(self) -> None:
        """Check that both replicas have the same state, including its order and its sessions."""
        leader_snapshot, follower_snapshot = (
            b"".join(replica.state_machine.snapshot()) for replica in (self.leader, self._follower)
        )
        if leader_snapshot != follower_snapshot:
            leader, follower = format_snapshot_diff(leader_snapshot, follower_snapshot)
            raise PropertyViolated(
                SAME_CONTENT, f"the leader has {leader}, the follower {follower}"
            )

    def _replay_from(self, first_index: int) -> None:
        """Apply the log from `first_index` on the follower; fail if a reply is not the leader's."""
        for index, entry in enumerate(self._log[first_index - 1 :], first_index):
            replies = _encoded(self._follower.apply(index, entry.stamp_ms, entry.requests))
            if replies != entry.replies:
                explanation = f"{entry.requests!r:.300} returns {entry.replies} and {replies}"
                raise PropertyViolated(DETERMINISM, explanation)


def restored_copy_of(machine: KeyValueMachine) -> KeyValueMachine:
    """Return a new machine that has restored this one's snapshot."""
    restored = KeyValueMachine(sandbox=machine.sandbox)
    restored.begin_restore()
    restored.restore_chunk(b"".join(machine.snapshot()))
    restored.finish_restore()
    return restored


def check_memory_estimate(machine: KeyValueMachine, restored: KeyValueMachine) -> None:
    """Fail unless a machine estimates the same memory use as one that has restored its state.

    An estimate that drifts would in the end reject all writes, or let the node run out of memory.
    Both first free their expired keys, as a server does in the background.
    """
    run_steps(machine.free_in_steps())
    run_steps(restored.free_in_steps())
    if machine.memory_bytes != restored.memory_bytes:
        explanation = f"{machine.memory_bytes} bytes are {restored.memory_bytes} after a restore"
        raise PropertyViolated(MEMORY_ADDS_UP, explanation)


def _encoded(replies: Sequence[Reply]) -> list[bytes]:
    """Encode replies in RESP3, so that they can be compared exactly."""
    return [encode_reply(reply, RESP3) for reply in replies]
