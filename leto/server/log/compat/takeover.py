"""Takeover of leadership from an old release that cannot accept forwarded writes.

During an upgrade from wire version 1.0, a follower with writes to forward sends `RAFT TRANSFER` to
such a leader, as an operator would. The writes wait in the meantime.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.resp import OK
from leto.server.log.members.probe import Probe, parse_probe_result

if TYPE_CHECKING:
    from leto.raft.types import Micros
    from leto.resp import Reply
    from leto.server.host.host import Host

_RETRY_US: Final = 500_000


class LeadershipRequester:
    """The sender of `RAFT TRANSFER` requests, with at most one in flight."""

    def __init__(self, host: Host) -> None:
        """Start without an attempt in progress."""
        self._host = host
        self._probe: Probe | None = None
        self._next_attempt_at: Micros = 0

    def request_transfer(self, leader_address: str) -> None:
        """Request leadership from the node at `leader_address`, unless an attempt is too recent.

        It first sends `INFO raft`, and `_on_response` then sends the transfer request.
        """
        if self._probe is None and self._host.turn.now >= self._next_attempt_at:
            self._probe = Probe(self._host, leader_address, self._on_response, self._finish)

    def _on_response(self, reply: Reply) -> None:
        """Send `RAFT TRANSFER` if the reply is to `INFO raft`; otherwise finish the attempt."""
        assert self._probe is not None, "got a reply although no probe is running"
        if parse_probe_result(reply) is not None:
            self._probe.send_request(b"RAFT", b"TRANSFER", self._host.settings.name.encode())
        else:
            self._probe.close()
            self._finish("" if reply == OK else str(reply))

    def _finish(self, reason: str) -> None:
        """End the attempt and delay the next one. Log `reason` as a warning unless it is empty."""
        self._probe = None
        self._next_attempt_at = self._host.turn.now + _RETRY_US
        if reason:
            remedy = "upgrade the leader, or transfer leadership to this node"
            self._host.turn.log_warning(
                "the leader does not accept forwarded writes", reason=reason, remedy=remedy
            )
