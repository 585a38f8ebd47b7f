"""Operators' orders that only the leader can carry out: LEAVE, and most of RAFT.

Responsible for carrying out an order at the leader, and for passing it on to the leader if this node forwards its clients'
commands. JOIN is not passed on: a node that joins needs the leader's address.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.raft.types import NodeId
from leto.resp import (
    RESP3,
    ErrorReply,
    Reply,
    Request,
    RequestParser,
    decode_reply,
    encode_reply,
    encode_request,
)
from leto.server.admin.raft_command import (
    AdminCommand,
    ReplyCallback,
    decode_arg,
    parse_raft_command,
)
from leto.server.admin.status import ServerStatus
from leto.server.clients.pubsub import PUBSUB_COMMAND
from leto.server.host.timers import Timers
from leto.server.log import errors
from leto.server.log.admission import AdmissionControl
from leto.server.log.member import LocalMember
from leto.wire import AdminCommandResponse, ForwardedAdminCommand

_RESPONSE_TIMEOUT_US: Final = 5_000_000


@attrs.define(eq=False)
class LeaderCommands:
    """Carries out orders, and passes requests on to other nodes."""

    _status: ServerStatus
    _admission: AdmissionControl
    _timers: Timers
    # Requests that other nodes may send to the leader beside orders, by the first word; written by doors.
    extra_handlers: dict[bytes, Callable[[Request, ReplyCallback], None]] = attrs.field(
        factory=dict
    )
    _pending_callbacks: dict[int, ReplyCallback] = attrs.field(
        factory=dict
    )  # to other nodes, without an answer
    _last_request_id: int = 0

    def execute(self, request: Request, answer: ReplyCallback) -> None:
        """Carry an order out, here or at the leader. There may be no answer."""
        node, rejection = self._status.member, self._admission.check_leader_command()
        leader = node.raft_driver.status.leader if node is not None else None
        if rejection is None:
            assert node is not None, "or there was an objection"
            execute_admin_command(node, request, answer)
        elif (
            node is not None
            and leader not in {None, node.identity.node_id}
            and self._admission.forwards_writes
            and node.links.peer_versions.supports_forwarding(leader)
        ):
            self.send_to_leader(request, answer)
        elif node is not None and rejection is errors.NO_LEADER:
            answer(ErrorReply(rejection.message + node.membership.describe_unlinked_members()))
        else:
            answer(rejection)

    def send_to_leader(self, request: Request, answer: ReplyCallback) -> None:
        """Send a request to the leader, which carries it out."""
        node = self._status.member
        leader = node.raft_driver.status.leader if node is not None else None
        if node is None or leader is None:
            answer(errors.NO_LEADER)
        else:
            self.send_request(node, leader, request, answer)

    def send_request(
        self, node: LocalMember, other: NodeId, request: Request, answer: ReplyCallback
    ) -> None:
        """Send a request to another node."""
        self._last_request_id += 1
        number = self._last_request_id
        self._pending_callbacks[number] = answer
        # By then the deadline has answered the client: the result is unknown.
        self._timers.call_in(_RESPONSE_TIMEOUT_US, lambda: self._on_response_timeout(number))
        node.links.send(other, ForwardedAdminCommand(number, encode_request(request)))

    def on_peer_message(
        self, sender: NodeId, word: ForwardedAdminCommand | AdminCommandResponse
    ) -> None:
        """Another node has sent a request, or the answer to one."""
        if isinstance(word, ForwardedAdminCommand):
            self._serve_forwarded(sender, word)
        elif (answer := self._pending_callbacks.pop(word.request_id, None)) is not None:
            answer(decode_reply(word.reply))

    def _serve_forwarded(self, sender: NodeId, order: ForwardedAdminCommand) -> None:
        """Answer a request of another node's client."""
        node = self._status.member
        assert node is not None, "it has links"
        parser = RequestParser()
        parser.feed(order.request)
        (request,) = parser.take(1)

        def answer(reply: Reply) -> None:
            node.links.send(
                sender, AdminCommandResponse(order.request_id, encode_reply(reply, RESP3))
            )

        rejection = self._admission.check_leader_command()
        if request[0] == PUBSUB_COMMAND:  # every node answers for its own clients
            answer(self._status.clients.pubsub.pubsub_reply(request))
        elif rejection is None and request[0] in self.extra_handlers:
            self.extra_handlers[request[0]](request, answer)
        elif rejection is None:
            execute_admin_command(node, request, answer)
        else:
            answer(rejection)

    def _on_response_timeout(self, number: int) -> None:
        answer = self._pending_callbacks.pop(number, None)
        if answer is not None:
            answer(errors.CHANGE_UNKNOWN)


def execute_admin_command(node: LocalMember, request: Request, answer: ReplyCallback) -> None:
    """Carry out an order at this node."""
    if request[0].upper() == b"LEAVE":
        node.membership.leave(decode_arg(request[1]), answer)
        return
    order = parse_raft_command(request)
    if isinstance(order, AdminCommand):
        order.execute(node, answer)
    else:
        answer(order)
