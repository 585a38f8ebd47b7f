"""Notices to the shards that this restored shard has replaced, in case their nodes come back.

A replaced shard does not know the addresses of its replacement. If the shards that it does know
are down when it starts, it would serve its outdated keys. So the replacement's leader keeps
gossiping the shard map to the old addresses, often enough to reach a starting node while it is
still behind its fence (`leto.server.sharding.fence`).
"""

from typing import Final

from leto.kv import KeyValueMachine
from leto.kv.sharding.shard_map import ShardMap
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log.log import ReplicatedLog
from leto.server.sharding.gossip import ShardGossip, fetch_report

_NOTICE_INTERVAL_US: Final = 500_000
_NOTICE_TIMEOUT_US: Final = 2_000_000
_NOTICE_PERIOD_MS: Final = 7 * 24 * 3_600_000  # after the restore; the addresses may be reused


class ReplacedShardNotifier:
    """The sender of the current shard map to the nodes that this shard has replaced."""

    def __init__(
        self, host: Host, log: ReplicatedLog, machine: KeyValueMachine, gossip: ShardGossip
    ) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self._gossip = gossip
        self._timer = Timer(host.timers, self._send_notices)

    def on_shard_map_change(self) -> None:
        """Check shortly whether this shard has replaced another one."""
        if self._timer.deadline is None:
            self._timer.set_in(_NOTICE_INTERVAL_US)

    def _send_notices(self) -> None:
        """On the leader, gossip once with each replaced node. Repeat while there are any."""
        shard_map = self._gossip.shard_map
        if shard_map is None or not (targets := self._replaced_nodes(shard_map)):
            return
        self._timer.set_in(_NOTICE_INTERVAL_US)
        for shard_id, address in targets if self._log.log_clock.is_leader_clock_running else ():
            fetch_report(
                self._host, address, shard_id, shard_map.rows, _NOTICE_TIMEOUT_US, lambda _: None
            )

    def _replaced_nodes(self, shard_map: ShardMap) -> list[tuple[int, str]]:
        """Return the shard id and address of each replaced node whose address no member has."""
        own_shard = shard_map.own_shard
        if (
            own_shard is None
            or self._host.turn.unix_ms > own_shard.created_at_ms + _NOTICE_PERIOD_MS
        ):
            return []
        used_addresses = [node.inner_address for shard in shard_map.shards for node in shard.nodes]
        return [
            (row.shard_id, node.inner_address)
            for row in self._machine.stored_shard_map.former_rows
            if shard_map.find_shard(row.shard_id) is None
            for node in row.nodes
            if node.inner_address not in used_addresses
        ]
