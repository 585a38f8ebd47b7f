"""The kinds of work in progress at which a walk aims faults, and the traps that wait for them.

Most of this work lasts for a few turns, so a fault at a random moment would seldom meet it.
"""

from collections.abc import Callable, Mapping
from typing import Final

from leto.raft.actions import RoleName
from leto.raft.configuration import MemberRole
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.observer import ServerIncarnation


def _is_changing_members(node: ServerIncarnation) -> bool:
    status = node.status
    return status.configuration_index > status.commit_index or any(
        member.role is MemberRole.JOINING for member in status.configuration.members
    )


def _is_taking_snapshot(node: ServerIncarnation) -> bool:
    view = node.server.status.cluster_view
    return view is not None and view.storage.is_taking_snapshot


def _is_building_entry(node: ServerIncarnation) -> bool:
    member = node.server.status.member
    return member is not None and member.is_building_entry


def _has_pop_attempt(node: ServerIncarnation) -> bool:
    clients = node.server.status.clients.connected.values()
    return any(client.blocked is not None and not client.blocked.may_block for client in clients)


WORK_IN_FLIGHT: Final[Mapping[str, Callable[[ServerIncarnation], bool]]] = {
    "a client's write": lambda node: node.connection_checker.has_pending_write(is_proxied=False),
    "a proxied write": lambda node: node.connection_checker.has_pending_write(is_proxied=True),
    "a blocking pop": _has_pop_attempt,
    "building an entry": _is_building_entry,
    "an uncommitted entry": lambda node: node.status.last_log.index > node.status.commit_index,
    "a partly applied entry": lambda node: node.server.status.applier.is_mid_entry,
    "taking a snapshot": _is_taking_snapshot,
    "receiving a snapshot": lambda node: node.status.snapshot_arriving is not None,
    "restoring a snapshot": lambda node: node.server.status.is_loading,
    "an election": lambda node: node.status.role is RoleName.CANDIDATE,
    "a leadership transfer": lambda node: node.status.transfer_target is not None,
    "a membership change": _is_changing_members,
    "a split": lambda node: bool(node.status.configuration.splitting),
    "a repair": lambda node: node.server.status.repair_state.is_rewriting,
}
"""For each kind of work, the function that tells whether a node is in the middle of it."""


class Traps:
    """The faults that wait until some node is in the middle of a kind of work."""

    def __init__(self) -> None:
        # For each kind of work: how many more turns of it to let pass, and the fault.
        self._traps: dict[str, tuple[int, Callable[[ServerMachine], None]]] = {}

    def __bool__(self) -> bool:
        return bool(self._traps)

    def set(self, work: str, skipped_turns: int, strike: Callable[[ServerMachine], None]) -> None:
        """Call `strike` once, with the machine that is in the middle of `work`."""
        self._traps[work] = skipped_turns, strike

    def after_turn(self, machine: ServerMachine) -> None:
        """Spring one of the traps that wait for what this machine's server is doing."""
        node = machine.incarnation
        if node is None or not node.has_started:
            return
        for work, (skipped_turns, strike) in self._traps.items():
            if WORK_IN_FLIGHT[work](node):
                if not skipped_turns:
                    del self._traps[work]
                    strike(machine)
                    return
                self._traps[work] = skipped_turns - 1, strike
