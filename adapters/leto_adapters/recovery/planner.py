"""The planner of `leto recover`: a pure function from observations to a plan.

Invariants:
    1. A shard that has a leader keeps its data, unless the operator asks for `--before`.
    2. A plan that can lose an acknowledged write says so in `losses`.
    3. A plan that continues without a member that does not answer names it in `excluded_names`.
    4. If the observations contradict each other, the plan has no steps.
"""

from collections.abc import Sequence

import attrs

from leto_adapters.recovery.observations import (
    Node,
    NodeState,
    Observations,
    Request,
    RunningNode,
    Shard,
)
from leto_adapters.recovery.plan import (
    Connect,
    Phase,
    Plan,
    ResumeSwap,
    SetAside,
    Start,
    Stop,
    Wait,
)
from leto_adapters.recovery.remedies import Remedies, join_names, place_of
from leto_adapters.recovery.shards import find_shards


def make_plan(observations: Observations, request: Request) -> Plan:
    """Return the plan that makes the cluster whole again, and loses least."""
    if observations.interrupted_directories:
        return Plan(
            problems=("an earlier run was interrupted while it was moving files",),
            steps=tuple(map(ResumeSwap, observations.interrupted_directories)),
            shards=observations.remembered,
        )
    shards, conflicts = find_shards(observations)
    if obstacles := [*conflicts, *_find_obstacles(shards, observations, request)]:
        return Plan(needs=tuple(obstacles), shards=observations.remembered)
    plan = Plan()
    serving: list[tuple[Shard, RunningNode]] = []
    for shard in shards:
        remedies = Remedies(shard, shards, observations, request)
        leader = observations.leader_of(shard.shard_id)
        if request.before_ms is not None and not shard.is_rolled_back:
            plan += remedies.plan_rollback()
        elif leader is None:
            plan += remedies.plan_without_leader()
        else:
            plan += _plan_members(shard, leader, observations)
            serving.append((shard, leader))
    if request.before_ms is not None and plan.needs:  # stop no shard unless all can be restored
        return Plan(needs=plan.needs, shards=observations.remembered)
    plan += _plan_connections(serving, observations) + _plan_outsiders(shards, observations)
    if not (plan.steps or observations.remembered):
        plan += Plan(notes=_describe_foreign_sources(shards, observations))
    return plan


def _describe_foreign_sources(
    shards: Sequence[Shard], observations: Observations
) -> tuple[str, ...]:
    """Return a note if a healthy cluster may have been started in place of a lost one."""
    ids = {shard.shard_id for shard in shards}
    ids |= {source.store_id for source in observations.sources if source.cluster_id in ids} - {0}
    paths = [
        source.path
        for source in observations.sources
        if ids.isdisjoint((source.cluster_id, source.store_id))
    ]
    if not paths:
        return ()
    return (
        (
            f"{paths[0]} is from another cluster, or from before a restore. If the running nodes have"
            " lost their disks and started an empty cluster, stop them all, run leto recover"
            " --set-aside with each data directory, and repeat this command"
        ),
    )


def _find_obstacles(
    shards: Sequence[Shard], observations: Observations, request: Request
) -> list[str]:
    """Return the reasons why no plan would be safe."""
    obstacles = [
        f"the node at {node.address} cannot be examined: {node.problems[0]}"
        for node in observations.running
        if node.state is NodeState.DENIED
    ]
    if any(observations.leader_of(shard.shard_id) is None for shard in shards) or not shards:
        obstacles += [
            f"the node at {node.address} is damaged, and cannot say more without the cluster's"
            " secret: stop it, and pass the path of its data directory"
            for node in observations.running
            if node.state is NodeState.DAMAGED and not node.name
        ]
    if not shards and not obstacles:
        obstacles.append(
            "no node with data answers: check --address, start the nodes, or pass the path of a"
            " data directory, an archive or a backup"
        )
    for shard in shards:
        obstacles += _find_split_brain(shard, observations)
    known_names = {name for shard in shards for name in shard.names}
    obstacles += [
        f"--unreadable names {name}, which is not a node of this cluster"
        for name in sorted(request.unreadable_names - known_names)
    ]
    return obstacles


def _find_split_brain(shard: Shard, observations: Observations) -> list[str]:
    """Return a message if two nodes lead the shard, and one does not list the other."""
    leaders = [node for node in observations.intact_nodes_of(shard.shard_id) if node.is_leader]
    if all(_is_listed(node, leader) for node in leaders for leader in leaders):
        return []
    sides = [join_names([member.name for member in leader.members]) for leader in leaders]
    return [
        (
            f"split brain: {shard.label} has one leader among {', and another among '.join(sides)}."
            " Decide which side has your data, and stop the nodes of the other side"
        )
    ]


def _is_listed(node: RunningNode, leader: RunningNode) -> bool:
    return any(member.node_id == node.node_id for member in leader.members)


# --- shards that have a leader -----------------------------------------------------------------


def _plan_members(shard: Shard, leader: RunningNode, observations: Observations) -> Plan:
    """Return the plan that brings all nodes of a shard with a leader back."""
    plan = Plan(shards=(attrs.evolve(shard, rebuild=None, repair_limit=None),))
    if leader.slots is None:
        return plan + Plan(steps=(Wait(f"{leader.name} has applied its log", Phase.ELECT),))
    is_former_running = any(map(observations.intact_nodes_of, shard.former_ids))
    if leader.rejects_writes and shard.former_ids and not is_former_running:
        place = place_of(Node(name=leader.name, address=leader.address), observations)
        return plan + Plan(
            problems=(
                f"{leader.name} rejects writes, because it has seen a node of the old cluster",
            ),
            steps=(Stop(place, Phase.START), Start(place)),
        )
    for node in shard.nodes:
        plan += _plan_member(node, shard, leader, observations)
    return plan


def _plan_member(node: Node, shard: Shard, leader: RunningNode, observations: Observations) -> Plan:
    """Return the plan for one node of a shard that has a leader."""
    running, place = observations.running_named(node.name), place_of(node, observations)
    rejoin = Start(place, Phase.REJOIN, leader.address)
    if running is None and node.role:
        return Plan(
            problems=(f"{node.name} does not answer",),
            steps=(Start(place, Phase.REJOIN),),
            notes=(
                (
                    f"if {node.name} cannot start with its data, start it with an empty data directory."
                    f" If its machine is gone, run leto remove {node.name}"
                ),
            ),
        )
    if running is None:
        files = observations.files_of(node.name)
        has_old_files = not place.is_local or (files is not None and files.last_id.index > 0)
        steps = (SetAside(place), rejoin) if has_old_files else (rejoin,)
        return Plan(problems=(f"{node.name} has not joined {shard.label} again",), steps=steps)
    is_outdated = running.state is NodeState.INTACT and not _is_listed(running, leader)
    if is_outdated or (
        running.state is NodeState.DAMAGED and running.cluster_id in shard.former_ids
    ):
        return Plan(
            problems=(f"{node.name} is running, but is not a member of {shard.label}",),
            steps=(Stop(place, Phase.STOP_OUTDATED), SetAside(place), rejoin),
            notes=_advise_on_wrong_shard(running, observations),
        )
    if running.state is not NodeState.INTACT or node.role == "joining":
        return Plan(
            problems=running.problems[:1],
            steps=(Wait(f"{node.name} has joined and caught up"),),
        )
    return Plan()


def _advise_on_wrong_shard(node: RunningNode, observations: Observations) -> tuple[str, ...]:
    """Return a note if a node has joined another shard than its own."""
    leader = observations.leader_of(node.cluster_id)
    if leader is None or leader == node or not leader.slots or not _is_listed(node, leader):
        return ()
    return (
        f"{node.name} has joined the shard of {leader.name}: first run leto remove {node.name}",
    )


def _plan_connections(
    serving: Sequence[tuple[Shard, RunningNode]], observations: Observations
) -> Plan:
    """Return the plan that connects each rebuilt shard to the others."""
    if not serving:
        return Plan()

    def known_ids(leader: RunningNode) -> set[int]:
        return {row.shard_id for row in leader.other_shards if row.nodes}

    # The others meet the shard that knows most shards. That one has the current users, too.
    _, anchor = min(serving, key=lambda item: (item[1].is_held, -len(known_ids(item[1]))))
    plan = Plan()
    for shard, leader in serving:
        if leader.slots is None or anchor.slots is None:
            continue
        is_connected = (
            leader == anchor
            or anchor.cluster_id in known_ids(leader)
            or leader.cluster_id in known_ids(anchor)
        )
        if is_connected and not leader.is_held:
            continue
        place = place_of(Node(name=leader.name, address=leader.address), observations)
        replaced_names = [
            node.name
            for node in shard.nodes
            if not node.role and observations.running_named(node.name) is None
        ]
        plan += Plan(
            problems=(f"{shard.label} is not connected to the other shards",),
            steps=(Connect(place, "" if leader == anchor else anchor.address),),
            excluded_names=tuple(replaced_names),
        )
    # RAFT SERVE must come first, because a shard that is held cannot be met.
    steps = sorted(
        plan.steps, key=lambda step: isinstance(step, Connect) and bool(step.other_address)
    )
    return attrs.evolve(plan, steps=tuple(steps))


def _plan_outsiders(shards: Sequence[Shard], observations: Observations) -> Plan:
    """Return the plan to stop the running nodes that were removed, or whose shard was replaced."""
    names = {name for shard in shards for name in shard.names}
    plan = Plan()
    for node in observations.running:
        leader = observations.leader_of(node.cluster_id)
        is_member = leader is not None and leader.slots != range(0) and _is_listed(node, leader)
        if node.state is NodeState.INTACT and node.name not in names and not is_member:
            place = place_of(Node(name=node.name, address=node.address), observations)
            plan += Plan(
                problems=(f"{node.name} was removed from the cluster, and has outdated data",),
                steps=(Stop(place, Phase.STOP_OUTDATED),),
            )
    return plan
