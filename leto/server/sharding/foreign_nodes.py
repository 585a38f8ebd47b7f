"""Detection of *foreign* nodes: nodes of another cluster at the addresses of one of our shards.

If all nodes of a shard lose their disks, they may bootstrap a new, empty cluster that claims all
slots. Clients must not be redirected to it. This node also sends each foreign node `RAFT EXPECT`,
so that it can stop serving (`leto.server.sharding.fence`).
"""

from typing import Final

from leto.kv.sharding.shard_map import Shard, ShardNode
from leto.kv.sharding.slots import format_slot_range
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.tasks import Task, start_task
from leto.server.log.members.probe import Probe, parse_probe_result
from leto.server.node_info import NodeInfo
from leto.server.sharding.silence import Silence, has_data_of

_PROBE_TIMEOUT_US: Final = 2_000_000


class ForeignNodes:
    """The nodes of one other shard at whose addresses a foreign node has answered."""

    def __init__(self, host: Host, identity: NodeIdentity, silence: Silence) -> None:
        self._host = host
        self._silence = silence
        self._identity = identity
        self._nodes: list[ShardNode] = []
        self._being_probed: set[ShardNode] = set()

    def includes(self, node: ShardNode) -> bool:
        """Return whether a foreign node was the last one to answer at this node's address."""
        return node in self._nodes

    def forget_except(self, suspects: list[ShardNode]) -> None:
        """Forget all nodes but the `suspects`, because they are back or have left the shard."""
        self._nodes = [node for node in self._nodes if node in suspects]

    def investigate(self, shard: Shard, slots: range, node: ShardNode) -> None:
        """Probe the address of `node`, which does not serve `shard`, for a foreign node.

        Our own nodes do not serve it either while they start, or move to a new shard. Their answer
        ends the shard's silence. A foreign node is recorded, and is sent RAFT EXPECT so that it
        stops serving `slots`. The shard's other addresses are then probed too.
        """
        if node not in self._being_probed:
            start_task(self._probe(shard, slots, node))

    def _probe(self, shard: Shard, slots: range, node: ShardNode) -> Task[None]:
        self._being_probed.add(node)
        probe = Probe(self._host, node.inner_address, _PROBE_TIMEOUT_US)
        result = parse_probe_result((yield from probe.next_reply()))
        if result is not None and has_data_of(result, shard):
            self._silence.on_answer()
        elif result is not None and self._is_foreign(result, node):
            self._identity.learn_host(probe.local_address)
            expect_args = (node.name, format_slot_range(slots), str(self._identity.client_address))
            probe.send_request(b"RAFT", b"EXPECT", *[text.encode() for text in expect_args])
            if not self.includes(node):
                self._nodes.append(node)
                for other_node in shard.nodes:
                    self.investigate(shard, slots, other_node)
            yield from probe.next_reply()
        probe.close()
        self._being_probed.remove(node)

    def _is_foreign(self, result: NodeInfo, expected: ShardNode) -> bool:
        """Return whether a probed node is not the expected one, and is in none of our shards."""
        return (
            not result.is_blank
            and result.node_id != expected.node_id
            and result.cluster_id not in self._identity.known_shard_ids
        )
