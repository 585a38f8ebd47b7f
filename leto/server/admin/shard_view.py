"""Nodes and shards as clients see them."""

import attrs

from leto.raft.types import NodeId
from leto.server.addresses import Address


@attrs.frozen(kw_only=True)
class TopologyNode:
    """A node of the cluster, as clients see it."""

    node_id: NodeId
    address: Address  # the address for clients
    is_self: bool
    is_up: bool
    is_leader: bool
    last_index: int  # the node's last log index, as far as this node knows


@attrs.frozen
class ShardView:
    """A shard's hash slots and nodes, as Redis Cluster clients see them."""

    slots: range
    nodes: list[TopologyNode]  # the leader first
    is_down: bool = False  # another shard that has had no leader for some seconds
