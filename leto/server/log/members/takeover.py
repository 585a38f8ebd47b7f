"""Takes leadership over from a node of an earlier release that cannot take forwarded writes.

Responsible for asking such a leader, as an operator would, to hand over to this node. Clients' writes wait meanwhile. This
happens while a cluster is upgraded from a release whose wire has version 1.0.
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


class Takeover:
    """Sends `RAFT TRANSFER` to one leader at a time."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._probe: Probe | None = None
        self._not_before: Micros = 0

    def request_transfer(self, leader_address: str) -> None:
        """Ask the leader at this client address, unless an inquiry is under way or has just ended."""
        if self._probe is None and self._host.turn.now >= self._not_before:
            self._probe = Probe(self._host, leader_address, self._on_response, self._finish)

    def _on_response(self, reply: Reply) -> None:
        """The leader has answered `INFO raft`, or whether it hands over."""
        assert self._probe is not None, "it was asked"
        if parse_probe_result(reply) is not None:
            self._probe.send_request(b"RAFT", b"TRANSFER", self._host.settings.name.encode())
        else:
            self._probe.close()
            self._finish("" if reply == OK else str(reply))

    def _finish(self, reason: str) -> None:
        self._probe = None
        self._not_before = self._host.turn.now + _RETRY_US
        if reason:
            remedy = "upgrade the leader, or have this node lead"
            self._host.turn.warn(
                "the leader takes no writes from here", reason=reason, remedy=remedy
            )
