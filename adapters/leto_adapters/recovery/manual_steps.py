"""The steps that only the operator can perform: which are next, and which have been done."""

from collections.abc import Sequence
from pathlib import Path

from leto_adapters.errors import Failed
from leto_adapters.recovery.observations import NodeState, RunningNode
from leto_adapters.recovery.plan import Phase, Place, Plan, Start, Step, Stop, is_manual
from leto_adapters.stored_files.stored_node import open_stopped_directory

# Nodes are stopped and started in one visit to their hosts. But no shard is rebuilt until all its
# nodes have been seen to be stopped.
_LAST_PHASE_OF_VISIT = {
    Phase.STOP: Phase.COPY,
    Phase.REBUILD: Phase.START,
    Phase.SET_ASIDE: Phase.REJOIN,
}


def next_manual_steps(plan: Plan) -> list[Step]:
    """Return the steps that the operator can perform before anything has to be observed again."""
    last_phase = _LAST_PHASE_OF_VISIT.get(plan.steps[0].phase, plan.steps[0].phase)
    return [step for step in plan.steps if step.phase <= last_phase and is_manual(step)]


def find_pending(steps: Sequence[Step], running: Sequence[RunningNode]) -> list[Stop | Start]:
    """Return the stops and starts that are still to be done. A start ends a node's other steps."""
    nodes = {node.name: node for node in running}
    return [
        step
        for step in steps
        if isinstance(step, Stop | Start) and not _is_done(step, nodes.get(step.place.name))
    ]


def _is_done(step: Stop | Start, node: RunningNode | None) -> bool:
    if isinstance(step, Start):
        return node is not None and node.state is not NodeState.STARTING
    if step.phase is Phase.START:  # a restart, which may be too quick to see
        return node is None or not node.rejects_writes
    return node is None and not _is_locked(step.place)


def _is_locked(place: Place) -> bool:
    """Return whether a node on this host has closed its ports, but not yet its files."""
    if not (place.is_local and Path(place.directory).is_dir()):
        return False
    try:
        with open_stopped_directory(Path(place.directory)):
            return False
    except Failed:
        return True
