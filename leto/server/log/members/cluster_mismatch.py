"""A second cluster at the addresses of this node's cluster: one of the two was founded by accident.

Responsible for the description that operators read, with the number of keys in both clusters, and for noticing when the other
cluster is gone. `leto.server.log.members.discovery` and `links` find the other cluster.

A node that has founded its cluster alone, and never had another member, takes no writes while the other cluster exists.
Most often the disk of that node was lost, or it was started without -join by mistake, and the other cluster has the data.
Any other node may have the data itself, and continues to take writes.
"""

from typing import TYPE_CHECKING, Final

from leto.resp import Reply
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.timers import Timer
from leto.server.log.machine import LoggedMachine
from leto.server.log.members.probe import Probe, is_other_shard, parse_probe_result
from leto.wal import WriteAheadLog
from leto.wire import NO_CLUSTER, ClusterId

if TYPE_CHECKING:
    from leto.raft.types import Micros

_PROBE_INTERVAL_US: Final = 5_000_000
_GONE_AFTER_US: Final = 20_000_000  # after it was last seen
_PROBE_TIMEOUT_US: Final = 2_000_000


class ClusterMismatch:
    """The other cluster, as long as it exists."""

    def __init__(
        self, host: Host, machine: LoggedMachine, identity: NodeIdentity, log: WriteAheadLog
    ) -> None:
        self._host = host
        self._machine = machine
        self._identity = identity
        self._log = log
        self._cluster_id = NO_CLUSTER
        self._address = ""  # a client address there, if one is known
        self._key_count: int | None = None
        self._last_seen_at: Micros = 0
        self._reason = ""
        self._is_logged = False  # the operator has been told
        self._probe: Probe | None = None
        self._timer = Timer(host.timers, self._probe_other_cluster)

    def on_detected(self, cluster_id: ClusterId, address: str, how: str) -> None:
        """A node of the other cluster has the address of a member, or looks for its members at this node."""
        self._last_seen_at = self._host.turn.now
        if self._cluster_id != NO_CLUSTER:
            return
        self._cluster_id, self._address, self._reason = cluster_id, address, how
        self._key_count, self._is_logged = None, False
        if not self._log.had_peers:
            self._identity.other_cluster_id = cluster_id
        self._timer.set_in(0)

    @property
    def description(self) -> str:
        """Both clusters, and what the operator has to do; empty if there is no other cluster."""
        if self._cluster_id == NO_CLUSTER:
            return ""
        name, cluster_id = self._identity.settings.name, self._identity.cluster_id
        ours = f"cluster {cluster_id:016x} of {name} has {self._machine.summary}"
        there = f" at {self._address}" if self._address else ""
        keys = "an unknown number of" if self._key_count is None else str(self._key_count)
        theirs = f"cluster {self._cluster_id:016x}{there} has {keys} keys"
        refuses = self._identity.other_cluster_id != NO_CLUSTER
        stops = f" {name} takes no writes until then." if refuses else ""
        return (
            f"TWO CLUSTERS: which one holds your data? {ours}, {theirs}. Keep the one with your"
            " data. Stop each node of the other one and move its data directory away; in the cluster that you"
            f" keep, LEAVE its name if that is still a member; then start the node with -join.{stops}"
        )

    # --- inside ------------------------------------------------------------------------------

    def _probe_other_cluster(self) -> None:
        """Ask whether the other cluster still exists, and how many keys it has."""
        if self._address:
            self._probe = Probe(
                self._host,
                self._address,
                self._on_response,
                lambda _: self._log_and_reschedule(),
                _PROBE_TIMEOUT_US,
            )
        else:
            self._log_and_reschedule()

    def _on_response(self, reply: Reply) -> None:
        seen = parse_probe_result(reply)
        assert self._probe is not None, "it was answered"
        self._probe.close()
        is_there = seen is not None and seen.cluster_id == self._cluster_id and not seen.is_blank
        if seen is not None and is_there and not is_other_shard(seen, self._identity):
            self._last_seen_at, self._key_count = self._host.turn.now, seen.key_count
        elif seen is not None and seen.node_id is not None:
            self._clear()  # the node there has another cluster now, or has turned out to share the keys
            return
        self._log_and_reschedule()

    def _log_and_reschedule(self) -> None:
        """Tell the operator, then look again later."""
        if not self._is_logged:
            self._is_logged = True
            self._host.turn.error(self.description, reason=self._reason)
        silence_us = self._host.turn.now - self._last_seen_at
        if silence_us > _GONE_AFTER_US and self._identity.other_cluster_id == NO_CLUSTER:
            self._clear()
        else:  # a node that takes no writes waits for an answer: the other cluster may have the data
            self._timer.set_in(_PROBE_INTERVAL_US)

    def _clear(self) -> None:
        self._host.turn.info("the other cluster is gone", cluster=f"{self._cluster_id:016x}")
        self._cluster_id = self._identity.other_cluster_id = NO_CLUSTER
