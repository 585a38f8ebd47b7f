"""The task that gives a node the role and the election priority that its settings name.

The node asks the leader with RAFT ROLE and RAFT PRIORITY until the committed configuration shows
both. It does so once in each start, so a later change by an operator lasts until the next start.
"""

from typing import Final

from leto.raft.configuration import Member, MemberRole
from leto.resp import ErrorReply, Reply, Request
from leto.server.admin.leader_commands import LeaderCommands
from leto.server.admin.status import ServerStatus
from leto.server.host.timers import Timer, Timers

_POLL_INTERVAL_US: Final = 50_000
_RETRY_INTERVAL_US: Final = 1_000_000


class RoleRequester:
    """A node's requests for its own role and priority."""

    def __init__(
        self, server: ServerStatus, leader_commands: LeaderCommands, timers: Timers
    ) -> None:
        self._server = server
        self._leader_commands = leader_commands
        self._timer = Timer(timers, self._poll)
        self._is_done = server.settings.role is None and server.settings.priority is None
        self._has_failed_once = False

    @property
    def is_change_pending(self) -> bool:
        """True if startup should wait for the configured role and priority to take effect.

        That is so while a change is outstanding, a leader is known, and no request has failed.
        """
        raft = self._server.raft
        has_leader = raft is not None and raft.leader is not None
        return has_leader and not self._is_done and not self._has_failed_once

    def start(self) -> None:
        """Start requesting changes, if the settings ask for any. The node must have booted."""
        if not self._is_done:
            self._poll()

    def _poll(self) -> None:
        """Ask the leader for this node's configured role or priority, if either still differs.

        Poll again later if there is no leader, or if this node is not a committed member yet.
        """
        raft = self._server.raft
        assert raft is not None, "cannot request a role before the node has booted"
        own_member = raft.committed_configuration.member(raft.node_id)
        if own_member is None or raft.leader is None:
            self._timer.set_in(_POLL_INTERVAL_US)
        elif (request := self._next_request(own_member)) is None:
            self._is_done = True
        elif raft.leader == raft.node_id:
            self._leader_commands.execute(request, self._on_reply)
        else:
            self._leader_commands.send_to_leader(request, self._on_reply)

    def _next_request(self, own_member: Member) -> Request | None:
        """Return the command for the first setting that differs from `own_member`, if any."""
        settings, node_name = self._server.settings, own_member.name.encode()
        is_learner = own_member.role is MemberRole.LEARNER
        if settings.role is not None and is_learner != (settings.role is MemberRole.LEARNER):
            return b"RAFT", b"ROLE", node_name, settings.role.value.encode()
        if settings.priority is not None and own_member.priority != settings.priority:
            return b"RAFT", b"PRIORITY", node_name, b"%d" % settings.priority
        return None

    def _on_reply(self, reply: Reply) -> None:
        """Schedule the next poll, and log the first failure.

        A refusal need not be final: the only voter can become a learner once others have joined.
        """
        if not isinstance(reply, ErrorReply):
            self._timer.set_in(_POLL_INTERVAL_US)
            return
        if not self._has_failed_once:
            self._has_failed_once = True
            self._server.turn.log_warning("role or priority not set yet", reason=reply.message)
        self._timer.set_in(_RETRY_INTERVAL_US)
