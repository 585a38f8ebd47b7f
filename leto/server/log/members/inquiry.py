"""Questions to another node's client port, as an operator would send them.

Responsible for one connection, on which one question follows the other, and for reading the answer to `INFO raft`.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.raft.types import Micros, NodeId
from leto.resp import Reply, ReplyParser, Verbatim, encode_request
from leto.server.host.host import Host
from leto.server.host.identity import Identity
from leto.server.host.secret import Introduction
from leto.server.host.switchboard import Endpoint
from leto.server.host.timers import Alarm
from leto.server.world import ConnectionDialled, ConnectionId
from leto.wire import FRAME_MARK, NO_CLUSTER, ClusterId

REPLY_WITHIN_US: Final = 6_000_000  # the leader answers within four seconds


class Inquiry:
    """Sends `INFO raft` to the node at an address, and then whatever `ask` is given.

    Args:
        answered: called with each reply; the first is the reply to `INFO raft`.
        failed: called with the reason if there is no answer; then the inquiry is over.
    """

    def __init__(
        self,
        host: Host,
        address: str,
        answered: Callable[[Reply], None],
        failed: Callable[[str], None],
        reply_within_us: Micros = REPLY_WITHIN_US,
    ) -> None:
        self.address = address
        self.local = ""  # our end of the connection
        self.is_over = False
        self._host = host
        self._answered = answered
        self._failed = failed
        self._reply_within_us = reply_within_us
        self._connection: ConnectionId | None = None
        self._parser = ReplyParser()
        self._proving: Introduction | None = None  # while both nodes prove the secret
        self._alarm = Alarm(host.timers, lambda: self.fail("no answer in time"))
        self._dial = self._host.switchboard.dial(
            address, self._begin, lambda fact: self.fail(fact.reason)
        )

    def ask(self, *arguments: bytes) -> None:
        """Send the next question."""
        assert self._connection is not None, "there is a connection to ask on"
        self._host.switchboard.transmit(self._connection, encode_request(arguments))
        self._alarm.set_in(self._reply_within_us)

    def end(self) -> None:
        """Close the connection."""
        self.is_over = True
        self._alarm.set(None)
        self._host.switchboard.give_up(self._dial)
        if self._connection is not None:
            self._host.switchboard.close(self._connection)

    def fail(self, reason: str) -> None:
        """Close the connection, and tell why there is no answer."""
        if not self.is_over:
            self.end()
            self._failed(reason)

    def _begin(self, fact: ConnectionDialled) -> Endpoint:
        """Begin with the proof of the secret, if there is one."""
        self._connection, self.local = fact.connection, fact.local
        if self._host.secret.is_set:
            self._proving = self._host.secret.introduce()
            self.ask(*next(self._proving))
        else:
            self.ask(b"INFO", b"raft")
        return self

    def received(self, data: bytes) -> None:
        """Take in the next bytes of an answer."""
        if data.startswith(FRAME_MARK):  # a peer says Hello
            self.fail("that is the port for nodes: give the member's -listen port")
            return
        self._parser.feed(data)
        for reply in self._parser.take(1):  # one question, one answer
            if self._proving is None:
                self._answered(reply)
            else:
                self._prove(self._proving, reply)
        if self._parser.error is not None:
            self.fail(f"that is not a Leto: {self._parser.error}")

    def _prove(self, proving: Introduction, reply: Reply) -> None:
        try:
            self.ask(*proving.send(reply))
        except StopIteration as end:
            self._proving = None
            if end.value is None:
                self.ask(b"INFO", b"raft")
            else:
                self.fail(end.value)

    def backlog(self, unsent_bytes: int) -> None:
        """Questions are short, so output never has to wait."""

    def closed(self, reason: str) -> None:
        """The other side has hung up."""
        self.fail(reason)


@attrs.frozen(kw_only=True)
class Sighting:
    """A node's answer to `INFO raft`."""

    cluster_id: ClusterId = NO_CLUSTER
    node_id: NodeId | None = None  # None while it boots
    peer_address: str = ""  # empty from version 0.1
    leader_address: str = ""  # for clients
    is_blank: bool = True  # the node knows no configuration
    founds_without: tuple[str, ...] = ()  # addresses that its operator has named as dead
    key_count: int | None = None  # None from version 0.2
    other_groups: tuple[int, ...] = ()  # the clusters with which its own shares the keys


def is_other_group(seen: Sighting, identity: Identity) -> bool:
    """Whether the node that was seen shares the keys with this node's cluster, as one of the two knows."""
    theirs, ours = seen.cluster_id, identity.cluster_id
    return theirs != ours and (theirs in identity.other_groups or ours in seen.other_groups)


def sighting_in(reply: Reply) -> Sighting | None:
    """Read the answer to `INFO raft`; None if the reply is something else."""
    text = reply.text if isinstance(reply, Verbatim) else reply
    if not isinstance(text, bytes):
        return None
    fields = dict(line.partition(b":")[::2] for line in text.split(b"\r\n"))
    node_id, keys = _number(fields.get(b"node_id", b"")), fields.get(b"keys", b"")
    without = fields.get(b"founds_without", b"").decode("utf-8", "replace")
    groups = fields.get(b"other_groups", b"")
    return Sighting(
        cluster_id=ClusterId(_number(fields.get(b"cluster_id", b"")) or NO_CLUSTER),
        node_id=None if node_id is None else NodeId(node_id),
        peer_address=fields.get(b"peer_address", b"").decode("utf-8", "replace"),
        leader_address=fields.get(b"leader_address", b"").decode("utf-8", "replace"),
        is_blank=b"member0" not in fields,
        founds_without=tuple(without.split(",")) if without else (),
        key_count=int(keys) if keys.isdigit() else None,
        other_groups=tuple([_number(text) or NO_CLUSTER for text in groups.split(b",") if text]),
    )


def _number(text: bytes) -> int | None:
    """An id of 64 bits as INFO spells it."""
    try:
        number = int(text, 16)
    except ValueError:
        return None
    return number if 0 <= number < 1 << 64 else None
