"""The rules for raising the log's command level; see `leto.levels`.
That is the version of the log entries' behaviour, and every member must support it. A machine whose
`stamp_ms` (its last entry's timestamp) is 0 has applied no write yet.

An old release cannot read a log above its own level, so raising the level rules out a downgrade.
The level is raised only if no member is known to lack it, and only in these cases:

- The log is still empty, so there is no data to downgrade. It starts at the newest level.
- A write needs control commands, which came before RAFT UPGRADE existed.
- The operator runs RAFT UPGRADE.
- The state machine upgrades itself, as that of a program does.

A node that has not joined or caught up yet only assumes that the log is empty. It confirms this
before it sends the change of the level.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from leto.control_commands import level_command
from leto.levels import CONTROL_COMMANDS_LEVEL, TAGGED_VALUES_LEVEL
from leto.raft.actions import RoleName
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.log import errors
from leto.server.log.admission import AdmissionControl
from leto.server.log.batches import WriteBatcher
from leto.server.log.cluster_view import ClusterView
from leto.server.log.machine import LoggedMachine

if TYPE_CHECKING:
    from leto.server.log.pending import PendingWrite


class Upgrade:
    """The component that decides when the command level is raised, and proposes the change."""

    def __init__(
        self, machine: LoggedMachine, batches: WriteBatcher, admission: AdmissionControl
    ) -> None:
        """Store the components. `upgrades_itself` means that no RAFT UPGRADE is needed."""
        self._machine = machine
        self._batches = batches
        self._admission = admission
        self._upgrades_itself = machine.upgrades_itself
        # The latest switch to the newest level that was queued because the log seemed empty.
        self.assumed_start: PendingWrite | None = None

    @property
    def effective_level(self) -> int:
        """The log's command level, or the newest one if the next write will raise it to that.

        The first write to an empty log raises the level, if no member is known to be too old.
        """
        cluster_view, machine = self._admission.cluster_view, self._machine
        can_start_at_newest = cluster_view is not None and self._can_start_at_newest_level(
            cluster_view
        )
        return machine.newest_level if can_start_at_newest else machine.command_level

    @property
    def is_level_known(self) -> bool:
        """True if the command level is reliable: the log is replayed and the state is usable."""
        cluster_view = self._admission.cluster_view
        return (
            cluster_view is not None
            and cluster_view.has_replayed_log
            and self._admission.is_state_usable
        )

    def require(
        self, level: int, command_name: str, *, force_forward: bool = False
    ) -> ErrorReply | None:
        """Ensure that the next write is applied at `level` or above, raising the level if allowed.

        Return None if the write can go ahead. Return an error that names `command_name` if a member
        does not support the level, or if the operator must run RAFT UPGRADE first. `force_forward`
        must be the same as for the write; see `AdmissionControl.check_write`.

        An empty log goes straight to the newest level. Otherwise, only the level of Leto's internal
        control commands is entered without RAFT UPGRADE.
        """
        cluster_view = self._admission.cluster_view
        if cluster_view is None or self._machine.command_level >= level:
            return None
        if self._admission.check_write(force_forward=force_forward) is not None:
            return None  # the caller will reject the write for that other reason
        can_start_at_newest = self._can_start_at_newest_level(cluster_view)
        target_level = self._machine.newest_level if can_start_at_newest else level
        if target_level == level and (
            rejection := _check_members(cluster_view, level, command_name)
        ):
            return rejection
        if level > CONTROL_COMMANDS_LEVEL and not can_start_at_newest:
            return self.upgrade_needed_error(command_name)
        self._submit_switch(target_level, is_assumed_start=can_start_at_newest)
        return None

    def _submit_switch(self, level: int, *, is_assumed_start: bool) -> None:
        """Queue the switch to a level. `assumed_start` refers to it at most until its reply."""

        def on_reply(_reply: Reply) -> None:
            if self.assumed_start is write:
                self.assumed_start = None

        write = self._batches.submit([level_command(level)], on_reply)
        if is_assumed_start:
            self.assumed_start = write

    def confirm_assumed_start(self) -> bool:
        """Check `assumed_start` before the queued writes are sent; return whether to go on.

        A follower must first catch up. If the log then has data at an older level, or a member is
        too old, the queued writes are rejected, because they may rely on the newest level.
        """
        cluster_view, machine = self._admission.cluster_view, self._machine
        assert cluster_view is not None, "only a booted node sends writes"
        is_queued = self.assumed_start is not None and self.assumed_start.is_unresolved()
        if not is_queued or machine.command_level >= machine.newest_level:
            self.assumed_start = None
        elif cluster_view.raft.role is not RoleName.LEADER and cluster_view.raft.lag:
            return False
        elif not self._can_start_at_newest_level(cluster_view):
            self._batches.reject_unsent(errors.LOADING)
        return True

    def upgrade_needed_error(self, command_name: str) -> ErrorReply:
        """Return the error for a command that needs a higher level than the log seems to have.

        Until the log has been replayed, its real level is unknown, so the error is LOADING.
        """
        return errors.needs_raft_upgrade(command_name) if self.is_level_known else errors.LOADING

    def build_control_level_request(self) -> Request | None:
        """Return the request that raises the log to the command level for control commands.

        Those are Leto's internal log commands, such as clock corrections. The caller submits this
        request before one of them. Return None if a member is too old.
        """
        cluster_view, level = self._admission.cluster_view, CONTROL_COMMANDS_LEVEL
        assert cluster_view is not None, "only a booted leader can raise the command level"
        if self._machine.command_level < level and cluster_view.members_below_level(level):
            return None
        can_start_at_newest = self._can_start_at_newest_level(cluster_view)
        return level_command(self._machine.newest_level if can_start_at_newest else level)

    def raise_level_if_automatic(self) -> bool:
        """Put a switch to the newest level ahead of the queued writes, if it needs no operator.

        The leader calls this before it proposes an entry, because the nodes may not have known that
        the cluster was new when the writes arrived. Return whether the level is raised.

        No operator is needed if the log is still empty, or if the state machine upgrades itself and
        all members support the level.
        """
        machine = self._machine
        if machine.stamp_ms and not self._upgrades_itself:
            return False  # the common case
        cluster_view = self._admission.cluster_view
        if cluster_view is None or machine.command_level >= machine.newest_level:
            return False
        level = machine.command_level
        if self._can_start_at_newest_level(cluster_view):
            level = machine.newest_level
        elif self._upgrades_itself:
            level = self._highest_program_level(cluster_view)
        if level <= machine.command_level:
            return False
        self._batches.submit([level_command(level)], first=True)
        return True

    def _highest_program_level(self, cluster_view: ClusterView) -> int:
        """Return the highest command level that all members support, for an embedding program's
        log.

        The candidates are the newest level and the older `TAGGED_VALUES_LEVEL`; the result is 0 if
        neither is supported. While the log is empty, members that have not connected yet do not
        count.
        """
        if not cluster_view.members_below_level(self._machine.newest_level):
            return self._machine.newest_level
        if self._machine.stamp_ms == 0:  # as for the newest level, unknown members do not count
            is_supported = cluster_view.has_replayed_log and not cluster_view.members_below_level(
                TAGGED_VALUES_LEVEL, unknown_level=TAGGED_VALUES_LEVEL
            )
        else:
            is_supported = not cluster_view.members_below_level(TAGGED_VALUES_LEVEL)
        return TAGGED_VALUES_LEVEL if is_supported else 0

    def raise_to_newest_level(self, on_reply: Callable[[Reply], None]) -> None:
        """Serve RAFT UPGRADE: raise the log to the newest level if all members support it.

        A state machine without levels has nothing to raise, so the reply is OK.
        """
        cluster_view, level = self._admission.cluster_view, self._machine.newest_level
        assert cluster_view is not None, "only a booted leader can raise the command level"
        if not self._machine.supports_levels:
            on_reply(OK)
        elif outdated := cluster_view.members_below_level(level):
            names = ", ".join(outdated)
            on_reply(ErrorReply(f"ERR upgrade or start {names} first; nothing was changed"))
        else:
            self._batches.submit([level_command(level)], on_reply, first=True)

    def _can_start_at_newest_level(self, cluster_view: ClusterView) -> bool:
        """Return whether the log is still empty and no member is known to lack the newest level."""
        machine = self._machine
        return (
            machine.stamp_ms == 0
            and cluster_view.has_replayed_log
            and machine.supports_levels
            and not cluster_view.members_below_level(
                machine.newest_level, unknown_level=machine.newest_level
            )
        )


def _check_members(cluster_view: ClusterView, level: int, command_name: str) -> ErrorReply | None:
    """Return an error unless all other members are known to support `level`.

    A member that has not connected yet may or may not support it. The error says so, unless some
    member is known to be too old.
    """
    outdated_or_unknown = cluster_view.members_below_level(level)
    if not outdated_or_unknown:
        return None
    if not cluster_view.has_replayed_log:
        return errors.LOADING  # the unreplayed part of the log may raise the level
    outdated = cluster_view.members_below_level(level, unknown_level=level)
    if outdated:
        return errors.needs_upgrade(command_name, level, outdated)
    return errors.peer_versions_unknown(outdated_or_unknown)
