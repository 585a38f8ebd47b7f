"""The early check of which shard serves a request, before the request enters the log.

The result is a MOVED or CROSSSLOT error, as in Redis Cluster.

The authoritative check is in the state machine (`leto.kv.sharding`). This one keeps requests that
would be rejected out of the log, and lets `MOVED` name the other shard's current leader.

Until the cluster splits, nothing is rejected. The node only counts the commands whose keys span
several hash slots, and the uses of `one_shard_features`, because these will stop working after the
first split.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

import attrs

from leto.kv import COMMANDS
from leto.kv.requests.envelope import unwrap_envelope
from leto.kv.sharding.shard_map import SLOT_NOT_SERVED, moved_error
from leto.kv.sharding.slots import (
    NO_SLOT,
    SEVERAL_SLOTS,
    common_slot,
    first_key,
    has_one_key,
    slot_of,
    slot_of_request,
)
from leto.resp import ErrorReply, Request
from leto.server.host.turn import Turn
from leto.server.sharding.fence import Fence
from leto.server.sharding.gossip import ShardGossip

INSPECTED_ARGS_MAX: Final = 200
"""The most arguments of a request, or commands of a transaction, that a partial check inspects."""

_AT_MOST_ONE_KEY: Final = (b"0", b"1")
_SCRIPT_ARGS_MIN: Final = 3  # the command name, the script, and the number of keys
_SAMPLE_INTERVAL_MS: Final = 1_000  # so that frequent commands do not pay for the sample
# Enough of a key to tell its application. The rest may be data that readers of INFO must not see.
_KEY_PREFIX: Final = re.compile(rb"[{:]?[A-Za-z_.-]{0,12}:?")


@attrs.define
class UsageStats:
    """How often something was used that a split ends. A uniform pipeline counts at most once."""

    count: int = 0
    last_seen_ms: int = 0  # Unix time
    key_prefix: str = ""  # of a key in the call at `sampled_at_ms`
    sampled_at_ms: int = 0


class Redirector:
    """The check for MOVED and CROSSSLOT. The router calls it for the `checked_commands`."""

    def __init__(self, turn: Turn, gossip: ShardGossip, fence: Fence) -> None:
        """Classify the commands: those with keys, those with several keys, and scripts."""
        self._turn = turn
        self._gossip = gossip
        self._fence = fence
        keyed_commands = [
            command
            for command in COMMANDS
            if command.runs_in_machine and (command.key_specs or command.subcommands)
        ]
        self._keyed_commands = frozenset([command.name for command in keyed_commands])
        self._multi_key_commands = frozenset(
            [command.name for command in keyed_commands if not has_one_key(command)]
        )
        self._script_commands = frozenset(
            [command.name for command in keyed_commands if command.group == "scripting"]
        )
        self.checked_commands = self._multi_key_commands
        # By command, since this process started.
        self.cross_slot_stats: dict[str, UsageStats] = {}
        self.feature_stats: dict[str, UsageStats] = {}  # likewise, by feature

    def update_checked_commands(self) -> None:
        """Choose the commands whose slots are checked.

        These are all commands with keys if the cluster is sharded, or if the fence rejects all
        keys. Otherwise only multi-key commands are checked, for the cross-slot statistics.
        """
        checks_all = self._gossip.shard_map is not None or self._fence.error is not None
        self.checked_commands = self._keyed_commands if checks_all else self._multi_key_commands

    def are_served_here(self, command_name: str, requests: list[Request]) -> bool:
        """Return whether this shard serves all these requests, which are all of one command.

        If the cluster has never split, also update the cross-slot statistics.
        """
        shard_map = self._gossip.shard_map
        if self._fence.error is not None:
            return False
        if shard_map is None:
            self._count_if_cross_slot(command_name, requests[0])
            return True
        is_single_key = command_name not in self._multi_key_commands
        for request in requests:
            if not shard_map.serves_slot(
                slot_of(request[1]) if is_single_key else slot_of_request(request)
            ):
                return False
        return True

    def check_request(self, command_name: str, request: Request) -> ErrorReply | None:
        """Return the redirect or error if this shard does not serve the request, or else None."""
        if self._gossip.shard_map is None and self._fence.error is None:
            self._count_if_cross_slot(command_name, unwrap_envelope(request))
            return None
        return self.check_slot(slot_of_request(request))

    def check_transaction(
        self, watched: Iterable[tuple[int, bytes]], requests: Sequence[Request]
    ) -> ErrorReply | None:
        """Return the redirect or error if this shard does not serve a transaction, or else None.

        Only the start of a large transaction is inspected; the state machine checks the rest.
        """
        slots = [slot_of(key) for _, key in islice(watched, INSPECTED_ARGS_MAX)]
        slots += [
            slot_of_request(request)
            for request in requests[:INSPECTED_ARGS_MAX]
            if len(request) < INSPECTED_ARGS_MAX
        ]
        slot = common_slot(slots)
        if slot == SEVERAL_SLOTS and self._gossip.shard_map is None:
            self._record_cross_slot("exec", requests[:INSPECTED_ARGS_MAX])
        return self.check_slot(slot)

    def check_slot(self, slot: int) -> ErrorReply | None:
        """Return the redirect or error if this shard does not serve a hash slot, or else None.

        `slot` may also be a negative marker such as `SEVERAL_SLOTS`.
        """
        shard_map = self._gossip.shard_map
        if shard_map is None or shard_map.serves_slot(slot):
            return None if slot == NO_SLOT else self._fence.error
        remote = (
            self._gossip.remote_shards.get(shard_map.owner_of(slot).shard_id) if slot >= 0 else None
        )
        if remote is None:
            return shard_map.check_slot(slot)
        target = remote.redirect_target
        return SLOT_NOT_SERVED if target is None else moved_error(slot, target.address)

    def _count_if_cross_slot(self, command_name: str, request: Request) -> None:
        """Count a request in the cross-slot statistics if its keys span several hash slots."""
        if len(request) < _SCRIPT_ARGS_MIN or (
            command_name in self._script_commands and request[2] in _AT_MOST_ONE_KEY
        ):
            return  # at most one key, as with most scripts
        if slot_of_request(request[: INSPECTED_ARGS_MAX + 1]) == SEVERAL_SLOTS:
            self._record_cross_slot(command_name, [request[: INSPECTED_ARGS_MAX + 1]])

    def _record_cross_slot(self, command_name: str, requests: Sequence[Request]) -> None:
        """Count one cross-slot call of a command, and record its time."""
        self._record(self.cross_slot_stats.setdefault(command_name, UsageStats()), requests)

    def count_feature(self, name: str, request: Request) -> None:
        """Count one use of a feature that a split would end, unless the cluster has split."""
        if self._gossip.shard_map is None:
            self._record(self.feature_stats.setdefault(name, UsageStats()), [request])

    def renew_feature(self, name: str) -> None:
        """Record that a feature which has been counted is still in use."""
        if name in self.feature_stats:
            self.feature_stats[name].last_seen_ms = self._turn.unix_ms

    def _record(self, stats: UsageStats, requests: Sequence[Request]) -> None:
        if self._turn.unix_ms - stats.sampled_at_ms >= _SAMPLE_INTERVAL_MS:
            prefix = _KEY_PREFIX.match(next(filter(None, map(first_key, requests)), b""))
            stats.key_prefix = prefix[0].decode() if prefix else ""
            stats.sampled_at_ms = self._turn.unix_ms
        stats.count += 1
        stats.last_seen_ms = self._turn.unix_ms

    def check_invariants(self) -> None:
        """Assert that no command can bypass the shard map or the fence."""
        if self._gossip.shard_map is not None or self._fence.error is not None:
            assert self.checked_commands is self._keyed_commands, "each key's slot is checked"
