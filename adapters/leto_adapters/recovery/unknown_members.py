"""The members that no log lists, and that only the addresses in `join` show.

A backup names no members, and an archive only those that write to it. The others may be serving
behind a network fault. So while a shard has unknown members, every address counts as one. A plan
calls a node by its address until it answers.

An address does not show its shard. So its node stays off until every shard has a leader again, and
then finds its shard by its own `join`.
"""

from collections.abc import Sequence
from typing import Final

import attrs

from leto_adapters.recovery.inventory import join_names, place_of
from leto_adapters.recovery.observations import (
    EVERY_SLOT,
    Node,
    NodeState,
    Observations,
    RunningNode,
    Shard,
)
from leto_adapters.recovery.plan import Connect, Phase, Plan, Rebuild, SetAside, Start, Stop, Wait
from leto_adapters.recovery.shards import with_report

_OUTDATED_ADDRESS: Final = (
    "if a node will not return, remove its address from all settings. To end the recovery without"
    " it, delete leto-recover.json, or the file of --state"
)
_OWN_SHARD_FIRST: Final = "each node must have the addresses of its own shard first in -join"


def add_running_members(shards: Sequence[Shard], observations: Observations) -> list[Shard]:
    """Return the shards with the running nodes that can only be among their unknown members."""
    unlisted = _find_unlisted_nodes(shards, observations)

    def add_members(shard: Shard) -> Shard:
        added = [
            Node(name=node.name, role="")
            for node in unlisted
            if node.cluster_id in shard.former_ids
            or (node.state is NodeState.EMPTY and shard.slots == EVERY_SLOT)
        ]
        nodes = sorted([*shard.nodes, *added], key=lambda node: node.name)
        return attrs.evolve(
            shard, nodes=tuple([with_report(node, shard, observations) for node in nodes])
        )

    return [add_members(shard) if shard.has_unknown_members else shard for shard in shards]


def _find_unlisted_nodes(shards: Sequence[Shard], observations: Observations) -> list[RunningNode]:
    names = {name for shard in shards for name in shard.names}
    return [node for node in observations.running if node.name not in names]


def find_unknown_addresses(shards: Sequence[Shard], observations: Observations) -> list[str]:
    """Return the silent addresses that count as members.

    There are none if the known nodes explain them all, as with an archive that all nodes share.
    """
    if not any(shard.has_unknown_members for shard in shards):
        return []
    nodes = [node for shard in shards for node in shard.nodes]
    known = {address for node in nodes for address in (node.address, node.advertised_address)}
    addresses = observations.silent.keys() - known - observations.own_addresses

    # Each silent node without a known address explains one. That includes this host's nodes, unless
    # their addresses have been left out above.
    names, local_names = {node.name for node in nodes}, set(observations.local_directories)
    names = names - local_names if observations.own_addresses else names | local_names
    names -= {node.name for node in nodes if node.address}
    names -= {node.name for node in observations.running}
    return sorted(addresses) if len(addresses) > len(names) else []


def plan_unknown_members(plan: Plan, shards: Sequence[Shard], observations: Observations) -> Plan:
    """Return what the unknown members add to the plan for all shards."""
    if not any(shard.has_unknown_members for shard in shards):
        return Plan()
    addresses = find_unknown_addresses(shards, observations)
    if any(isinstance(step, Rebuild | Connect) for step in plan.steps):
        return _exclude(addresses, observations) + _stop_empty_nodes(plan, shards, observations)
    # The last step starts the nodes at silent addresses without their files. While a member does
    # not answer, it may be restarting behind one of those addresses, and must keep its files.
    if plan.needs or not all(_is_ready_for_nodes(shard, observations) for shard in shards):
        return Plan(problems=tuple([observations.silent[address] for address in addresses]))
    waits = [
        Wait(f"{node.name or f'the node at {node.address}'} has joined and caught up")
        for node in _find_unlisted_nodes(shards, observations)
        if node.state is not NodeState.INTACT
    ]
    starts = _start_local_nodes(shards, observations)
    return Plan(steps=tuple(waits)) + _rejoin(addresses, shards, observations) + starts


def _stop_empty_nodes(plan: Plan, shards: Sequence[Shard], observations: Observations) -> Plan:
    """Return the plan to stop the waiting nodes, which would join whichever shard serves first."""
    if len(shards) == 1 or not any(isinstance(step, Rebuild) for step in plan.steps):
        return Plan()
    stops = [
        Stop(place_of(with_report(Node(name=node.name), shards[0], observations), observations))
        for node in _find_unlisted_nodes([*shards, *plan.shards], observations)
        if node.state is NodeState.EMPTY
    ]
    return Plan(steps=tuple(stops))


def _start_local_nodes(shards: Sequence[Shard], observations: Observations) -> Plan:
    """Return the plan to start this host's node, whose addresses do not count as unknown ones."""
    if not observations.own_addresses:
        return Plan()
    known = {name for shard in shards for name in shard.names}
    known |= {node.name for node in observations.running}
    names = sorted(observations.local_directories.keys() - known)
    places = [place_of(Node(name=name), observations) for name in names]
    return Plan(
        problems=tuple([f"{name} has not joined again" for name in names]),
        steps=tuple([Start(place, Phase.REJOIN) for place in places]),
    )


def _exclude(addresses: Sequence[str], observations: Observations) -> Plan:
    if not addresses:
        return Plan()
    note = (
        f"no log shows the members, so {join_names(addresses)} must stay off too. A node there may"
        " still be serving behind a network fault, and have newer data than this plan"
    )
    return Plan(
        problems=tuple([observations.silent[address] for address in addresses]),
        notes=(note,),
        excluded_names=tuple(addresses),
    )


def _is_ready_for_nodes(shard: Shard, observations: Observations) -> bool:
    """Return whether a shard has a leader that serves its slots, and all its members answer."""
    leader = observations.leader_of(shard.shard_id)
    members = [node for node in shard.nodes if node.role]
    return (
        leader is not None
        and leader.slots is not None
        and all(observations.running_named(node.name) for node in members)
    )


def _rejoin(addresses: Sequence[str], shards: Sequence[Shard], observations: Observations) -> Plan:
    """Return the plan to start the nodes at these addresses without their old files."""
    if not addresses:
        return Plan()
    leader = observations.leader_of(shards[0].shard_id) if len(shards) == 1 else None
    join_address = shards[0].address_for_peers(leader) if leader else ""
    places = [place_of(Node(name=address, address=address), observations) for address in addresses]
    return Plan(
        problems=tuple([f"the node at {address} has not joined again" for address in addresses]),
        steps=(
            *[SetAside(place) for place in places],
            *[Start(place, Phase.REJOIN, join_address) for place in places],
        ),
        notes=(_OUTDATED_ADDRESS,) if leader else (_OWN_SHARD_FIRST, _OUTDATED_ADDRESS),
    )
