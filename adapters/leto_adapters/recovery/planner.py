"""The planner of `leto recover`: a function from observations to a plan.

Invariants:
    1. A shard that has a leader keeps its data, unless the operator passes `--before`, or chooses
       another history.
    2. A plan that can lose an acknowledged write says so in `losses`.
    3. A plan that continues without a member that does not answer names it in `excluded_names`.
       If no log shows the members, every address counts as one (`unknown_members`).
    4. If the observations contradict each other, or do not settle a history, the plan has no steps.
"""

from collections.abc import Sequence

import attrs

from leto.archive.histories import find_related_ids, group_into_histories
from leto.lineage import related_cluster_ids
from leto_adapters.errors import Failed
from leto_adapters.recovery.archived_shards import find_archived_shards
from leto_adapters.recovery.choices import ChoiceNeeded, ShardHistories
from leto_adapters.recovery.inventory import describe_silence, join_names, place_of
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
from leto_adapters.recovery.remedies import Remedies, continue_rebuild
from leto_adapters.recovery.shards import find_shards
from leto_adapters.recovery.unknown_members import add_running_members, plan_unknown_members


def make_plan(observations: Observations, request: Request) -> Plan:
    """Return the plan that makes the cluster whole again, and loses least."""
    if observations.interrupted_directories:
        return Plan(
            problems=("an earlier run was interrupted while it was moving files",),
            steps=tuple(map(ResumeSwap, observations.interrupted_directories)),
            shards=observations.remembered,
        )
    try:
        return _put_dns_first(_plan_shards(observations, request), observations)
    except ChoiceNeeded as question:
        return question.plan + Plan(shards=observations.remembered)
    except Failed as error:
        return Plan(needs=(str(error),), shards=observations.remembered)


def _put_dns_first(plan: Plan, observations: Observations) -> Plan:
    """Begin a plan's problems with the names that do not resolve, whose nodes may be running."""
    if not (plan.problems and observations.unresolved):
        return plan
    problem = (
        f"DNS does not resolve {', '.join(observations.unresolved)}. Check that first, and recover"
        " only from the loss of nodes that are gone for good"
    )
    return attrs.evolve(plan, problems=(problem, *plan.problems))


def _plan_shards(observations: Observations, request: Request) -> Plan:
    shards, conflicts = find_shards(observations)
    is_denied = any(node.state is NodeState.DENIED for node in observations.running)
    if not (conflicts or is_denied):
        _check_history_names(observations, request)
        shards += find_archived_shards(shards, observations, request)
        shards.sort(key=lambda shard: shard.slots.start if shard.slots else 0)
        if waits := _wait_for_unknown_nodes(shards, observations):
            return Plan(steps=waits, shards=observations.remembered)
        shards = add_running_members(shards, observations)
    if obstacles := [*conflicts, *_find_obstacles(shards, observations, request)]:
        return Plan(
            problems=tuple(observations.silent.values()),
            needs=tuple(obstacles),
            shards=observations.remembered,
        )
    plan = Plan()
    serving: list[tuple[Shard, RunningNode]] = []
    for shard in shards:
        plan += continue_rebuild(shard, observations) or _plan_shard(
            shard, shards, observations, request, serving
        )
    if request.before_ms is not None and plan.needs:  # stop no shard unless all can be restored
        return Plan(needs=plan.needs, shards=observations.remembered)
    plan += _plan_connections(serving, observations) + _plan_outsiders(shards, observations)
    plan += plan_unknown_members(plan, shards, observations)
    if not (plan.steps or observations.remembered):
        plan += Plan(notes=_describe_foreign_sources(shards, observations))
    return plan


def _plan_shard(
    shard: Shard,
    shards: Sequence[Shard],
    observations: Observations,
    request: Request,
    serving: list[tuple[Shard, RunningNode]],
) -> Plan:
    """Return the plan for one shard. If it keeps its leader, append both to `serving`."""
    histories = ShardHistories(shard, shards, observations, request)
    observations = attrs.evolve(observations, discarded=frozenset(histories.discarded_logs))
    if observations.discarded and not histories.needs_other_files:
        # Its members were taken from the log with the greatest id, which may be a discarded one.
        shard = next(
            (s for s in find_shards(observations)[0] if s.shard_id == shard.shard_id), shard
        )
    remedies = Remedies(shard, shards, observations, request, histories)
    leader = observations.leader_of(shard.shard_id)
    if request.before_ms is not None and not shard.is_rolled_back:
        plan = remedies.plan_rollback()
    elif histories.needs_other_files and (leader or not _has_starting_node(shard, observations)):
        plan = remedies.plan_other_history()
    elif leader is None:
        plan = remedies.plan_without_leader()
    else:
        serving.append((shard, leader))
        plan = _plan_members(shard, leader, observations)
        if any(isinstance(step, SetAside) for step in plan.steps):
            plan += Plan(losses=tuple(histories.describe_losses()))
    return plan + histories.describe_alternatives()


def _has_starting_node(shard: Shard, observations: Observations) -> bool:
    """Return whether a node of the shard answers, but cannot show its history yet."""
    return any(
        node.state is NodeState.STARTING and node.name in shard.names
        for node in observations.running
    )


def _check_history_names(observations: Observations, request: Request) -> None:
    """Ask again if the operator has named a history that does not exist."""
    if not request.history_names or any(
        s.is_history_chosen or s.rebuild for s in observations.remembered
    ):
        return  # the recovery itself changes the files
    set_aside = [node.log for node in observations.stored if node.cluster_id and node.is_set_aside]
    histories = group_into_histories(
        [*observations.present_logs, *set_aside, *observations.sources]
    )
    if unknown := request.history_names.difference(*[each.names for each in histories]):
        raise ChoiceNeeded(f"no data of the history {min(unknown)} was found", histories, histories)


def _describe_foreign_sources(
    shards: Sequence[Shard], observations: Observations
) -> tuple[str, ...]:
    """Return a note about each other cluster in the sources, which the operator may have meant."""
    copies = [*observations.sources, *observations.present_logs]
    ids = find_related_ids(copies, [shard.shard_id for shard in shards])
    ids = ids.union(*[related_cluster_ids(log.lineage) for log in observations.present_logs])
    return tuple(
        [
            f"{each.copies[0].location} is from another cluster, or from before a restore. To replace"
            f" the present data with it, pass --history {each.names[0]}"
            for each in group_into_histories(observations.sources)
            if each.cluster_id not in ids
        ]
    )


def _wait_for_unknown_nodes(
    shards: Sequence[Shard], observations: Observations
) -> tuple[Wait, ...]:
    """Return a step for each starting node that may yet turn out to have a lost shard's data."""
    if shards and all(observations.leader_of(shard.shard_id) for shard in shards):
        return ()
    known_names = {name for shard in shards for name in shard.names}
    return tuple(
        [
            Wait(f"{node.name or f'the node at {node.address}'} has loaded its data", Phase.ELECT)
            for node in observations.running
            if node.state is NodeState.STARTING and node.name not in known_names
        ]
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
    rejoin = Start(place, Phase.REJOIN, shard.address_for_peers(leader))
    if running is None and node.role:
        return Plan(
            problems=(describe_silence(node, observations),),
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
    anchor_shard, anchor = min(
        serving, key=lambda item: (item[1].is_held, -len(known_ids(item[1])))
    )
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
            steps=(
                Connect(place, "" if leader == anchor else anchor_shard.address_for_peers(anchor)),
            ),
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
