"""Questions to another node's client port, as an operator would send them.

Responsible for one connection, on which one question follows the other, and for reading the answer to `INFO raft`.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.raft.types import Micros, NodeId
from leto.resp import Reply, ReplyParser, Verbatim, encode_request
from leto.server.host.connection_table import Endpoint
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.secret import AuthExchange
from leto.server.host.timers import Timer
from leto.server.world import ConnectionDialled, ConnectionId
from leto.wire import FRAME_MAGIC, NO_CLUSTER, ClusterId

RESPONSE_TIMEOUT_US: Final = 6_000_000  # the leader answers within four seconds


class Probe:
    """Sends `INFO raft` to the node at an address, and then whatever `send_request` is given.

    Args:
        answered: called with each reply; the first is the reply to `INFO raft`.
        failed: called with the reason if there is no answer; then the inquiry is over.
    """

    def __init__(
        self,
        host: Host,
        address: str,
        on_response: Callable[[Reply], None],
        on_failure: Callable[[str], None],
        response_timeout_us: Micros = RESPONSE_TIMEOUT_US,
    ) -> None:
        self.address = address
        self.local_address = ""  # our end of the connection
        self.is_closed = False
        self._host = host
        self._on_response = on_response
        self._on_failure = on_failure
        self._response_timeout_us = response_timeout_us
        self._connection: ConnectionId | None = None
        self._parser = ReplyParser()
        self._auth_exchange: AuthExchange | None = None  # while both nodes prove the secret
        self._timer = Timer(host.timers, lambda: self.fail("no answer in time"))
        self._dial_id = self._host.connection_table.dial(
            address, self._on_connected, lambda fact: self.fail(fact.reason)
        )

    def send_request(self, *arguments: bytes) -> None:
        """Send the next question."""
        assert self._connection is not None, "there is a connection to ask on"
        self._host.connection_table.transmit(self._connection, encode_request(arguments))
        self._timer.set_in(self._response_timeout_us)

    def close(self) -> None:
        """Close the connection."""
        self.is_closed = True
        self._timer.set(None)
        self._host.connection_table.cancel_dial(self._dial_id)
        if self._connection is not None:
            self._host.connection_table.close(self._connection)

    def fail(self, reason: str) -> None:
        """Close the connection, and tell why there is no answer."""
        if not self.is_closed:
            self.close()
            self._on_failure(reason)

    def _on_connected(self, fact: ConnectionDialled) -> Endpoint:
        """Begin with the proof of the secret, if there is one."""
        self._connection, self.local_address = fact.connection, fact.local
        if self._host.cluster_secret.is_set:
            self._auth_exchange = self._host.cluster_secret.auth_exchange()
            self.send_request(*next(self._auth_exchange))
        else:
            self.send_request(b"INFO", b"raft")
        return self

    def on_data(self, data: bytes) -> None:
        """Take in the next bytes of an answer."""
        if data.startswith(FRAME_MAGIC):  # a peer says Hello
            self.fail("that is the port for nodes: give the member's -listen port")
            return
        self._parser.feed(data)
        for reply in self._parser.take(1):  # one question, one answer
            if self._auth_exchange is None:
                self._on_response(reply)
            else:
                self._continue_auth(self._auth_exchange, reply)
        if self._parser.error is not None:
            self.fail(f"that is not a Leto: {self._parser.error}")

    def _continue_auth(self, proving: AuthExchange, reply: Reply) -> None:
        try:
            self.send_request(*proving.send(reply))
        except StopIteration as end:
            self._auth_exchange = None
            if end.value is None:
                self.send_request(b"INFO", b"raft")
            else:
                self.fail(end.value)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Questions are short, so output never has to wait."""

    def on_closed(self, reason: str) -> None:
        """The other side has hung up."""
        self.fail(reason)


@attrs.frozen(kw_only=True)
class ProbeResult:
    """A node's answer to `INFO raft`."""

    cluster_id: ClusterId = NO_CLUSTER
    node_id: NodeId | None = None  # None while it boots
    peer_address: str = ""  # empty from version 0.1
    leader_address: str = ""  # for clients
    is_blank: bool = True  # the node knows no configuration
    excluded_targets: tuple[str, ...] = ()  # addresses that its operator has named as dead
    key_count: int | None = None  # None from version 0.2
    known_shard_ids: tuple[int, ...] = ()  # the clusters with which its own shares the keys


def is_other_shard(seen: ProbeResult, identity: NodeIdentity) -> bool:
    """Whether the node that was seen shares the keys with this node's cluster, as one of the two knows."""
    theirs, ours = seen.cluster_id, identity.cluster_id
    return theirs != ours and (theirs in identity.known_shard_ids or ours in seen.known_shard_ids)


def parse_probe_result(reply: Reply) -> ProbeResult | None:
    """Read the answer to `INFO raft`; None if the reply is something else."""
    text = reply.text if isinstance(reply, Verbatim) else reply
    if not isinstance(text, bytes):
        return None
    fields = dict(line.partition(b":")[::2] for line in text.split(b"\r\n"))
    node_id, keys = _parse_hex_id(fields.get(b"node_id", b"")), fields.get(b"keys", b"")
    without = fields.get(b"founds_without", b"").decode("utf-8", "replace")
    groups = fields.get(b"other_groups", b"")
    return ProbeResult(
        cluster_id=ClusterId(_parse_hex_id(fields.get(b"cluster_id", b"")) or NO_CLUSTER),
        node_id=None if node_id is None else NodeId(node_id),
        peer_address=fields.get(b"peer_address", b"").decode("utf-8", "replace"),
        leader_address=fields.get(b"leader_address", b"").decode("utf-8", "replace"),
        is_blank=b"member0" not in fields,
        excluded_targets=tuple(without.split(",")) if without else (),
        key_count=int(keys) if keys.isdigit() else None,
        known_shard_ids=tuple(
            [_parse_hex_id(text) or NO_CLUSTER for text in groups.split(b",") if text]
        ),
    )


def _parse_hex_id(text: bytes) -> int | None:
    """An id of 64 bits as INFO spells it."""
    try:
        number = int(text, 16)
    except ValueError:
        return None
    return number if 0 <= number < 1 << 64 else None
