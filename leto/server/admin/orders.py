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
    encode_reply,
    encode_request,
    read_reply,
)
from leto.server.admin.administration import Answer, Order, parse, text_of
from leto.server.admin.status import ServerStatus
from leto.server.clients.channels import SUBSCRIPTIONS
from leto.server.host.timers import Timers
from leto.server.log import errors
from leto.server.log.member import Member
from leto.server.log.objections import Objections
from leto.wire import ForwardedOrder, OrderAnswered

_FORGOTTEN_AFTER_US: Final = 5_000_000


@attrs.define(eq=False)
class Orders:
    """Carries out orders, and passes requests on to other nodes."""

    _status: ServerStatus
    _objections: Objections
    _timers: Timers
    # Requests that other nodes may send to the leader beside orders, by the first word; written by doors.
    answers: dict[bytes, Callable[[Request, Answer], None]] = attrs.field(factory=dict)
    _given: dict[int, Answer] = attrs.field(factory=dict)  # to other nodes, without an answer
    _count: int = 0

    def perform(self, request: Request, answer: Answer) -> None:
        """Carry an order out, here or at the leader. There may be no answer."""
        node, objection = self._status.member, self._objections.to_orders()
        leader = node.replica.status.leader if node is not None else None
        if objection is None:
            assert node is not None, "or there was an objection"
            carry_out(node, request, answer)
        elif (
            node is not None
            and leader not in {None, node.identity.node_id}
            and self._objections.forwards
            and node.links.releases.takes_writes(leader)
        ):
            self.ask_leader(request, answer)
        elif node is not None and objection is errors.NO_LEADER:
            answer(ErrorReply(objection.message + node.membership.missing()))
        else:
            answer(objection)

    def ask_leader(self, request: Request, answer: Answer) -> None:
        """Send a request to the leader, which carries it out."""
        node = self._status.member
        leader = node.replica.status.leader if node is not None else None
        if node is None or leader is None:
            answer(errors.NO_LEADER)
        else:
            self.ask(node, leader, request, answer)

    def ask(self, node: Member, other: NodeId, request: Request, answer: Answer) -> None:
        """Send a request to another node."""
        self._count += 1
        number = self._count
        self._given[number] = answer
        # By then the deadline has answered the client: the result is unknown.
        self._timers.call_in(_FORGOTTEN_AFTER_US, lambda: self._forget(number))
        node.links.send(other, ForwardedOrder(number, encode_request(request)))

    def hear(self, sender: NodeId, word: ForwardedOrder | OrderAnswered) -> None:
        """Another node has sent a request, or the answer to one."""
        if isinstance(word, ForwardedOrder):
            self._receive(sender, word)
        elif (answer := self._given.pop(word.number, None)) is not None:
            answer(read_reply(word.reply))

    def _receive(self, sender: NodeId, order: ForwardedOrder) -> None:
        """Answer a request of another node's client."""
        node = self._status.member
        assert node is not None, "it has links"
        parser = RequestParser()
        parser.feed(order.request)
        (request,) = parser.take(1)

        def answer(reply: Reply) -> None:
            node.links.send(sender, OrderAnswered(order.number, encode_reply(reply, RESP3)))

        objection = self._objections.to_orders()
        if request[0] == SUBSCRIPTIONS:  # every node answers for its own clients
            answer(self._status.clients.channels.described(request))
        elif objection is None and request[0] in self.answers:
            self.answers[request[0]](request, answer)
        elif objection is None:
            carry_out(node, request, answer)
        else:
            answer(objection)

    def _forget(self, number: int) -> None:
        answer = self._given.pop(number, None)
        if answer is not None:
            answer(errors.CHANGE_UNKNOWN)


def carry_out(node: Member, request: Request, answer: Answer) -> None:
    """Carry out an order at this node."""
    if request[0].upper() == b"LEAVE":
        node.membership.leave(text_of(request[1]), answer)
        return
    order = parse(request)
    if isinstance(order, Order):
        order.perform(node, answer)
    else:
        answer(order)
