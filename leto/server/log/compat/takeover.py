"""Takeover of leadership from an old release that cannot accept forwarded writes.

During an upgrade from wire version 1.0, a follower with writes to forward sends `RAFT TRANSFER` to
such a leader, as an operator would. The writes wait in the meantime.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.resp import OK
from leto.server.host.tasks import Task, start_task
from leto.server.log.members.probe import Probe, parse_probe_result

if TYPE_CHECKING:
    from leto.raft.types import Micros
    from leto.server.host.host import Host

_RETRY_US: Final = 500_000


class LeadershipRequester:
    """The sender of `RAFT TRANSFER` requests, with at most one in flight."""

    def __init__(self, host: Host) -> None:
        """Start without an attempt in progress."""
        self._host = host
        self._is_requesting = False
        self._next_attempt_at: Micros = 0

    def request_transfer(self, leader_address: str) -> None:
        """Request leadership from the node at `leader_address`, unless an attempt is too recent."""
        if not self._is_requesting and self._host.turn.now >= self._next_attempt_at:
            start_task(self._ask(leader_address))

    def _ask(self, leader_address: str) -> Task[None]:
        host, self._is_requesting = self._host, True
        probe = Probe(host, leader_address)
        reply = yield from probe.next_reply()
        if parse_probe_result(reply) is not None:
            reply = yield from probe.call(b"RAFT", b"TRANSFER", host.settings.name.encode())
        probe.close()
        self._is_requesting, self._next_attempt_at = False, host.turn.now + _RETRY_US
        if reply != OK:
            remedy = "upgrade the leader, or transfer leadership to this node"
            host.turn.log_warning(
                "the leader does not accept forwarded writes", reason=str(reply), remedy=remedy
            )
