"""A minimal Redis client with which a node queries the client port of another node.

A probe uses one connection, and sends one request at a time. This module also parses the reply to
`INFO raft`.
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

RESPONSE_TIMEOUT_US: Final = 6_000_000  # a leader replies within four seconds


class Probe:
    """A connection that sends `INFO raft` to another node, followed by any further requests.

    Args:
        on_response: Called with each reply, starting with the reply to `INFO raft`.
        on_failure: Called with the reason if the probe fails. The probe is then closed.
    """

    def __init__(
        self,
        host: Host,
        address: str,
        on_response: Callable[[Reply], None],
        on_failure: Callable[[str], None],
        response_timeout_us: Micros = RESPONSE_TIMEOUT_US,
    ) -> None:
        """Start connecting to the client port at `address`."""
        self.address = address
        self.local_address = ""  # this node's end of the connection
        self.is_closed = False
        self._host = host
        self._on_response = on_response
        self._on_failure = on_failure
        self._response_timeout_us = response_timeout_us
        self._connection: ConnectionId | None = None
        self._parser = ReplyParser()
        self._auth_exchange: AuthExchange | None = None  # set while authentication is in progress
        self._timer = Timer(host.timers, lambda: self.fail("no answer in time"))
        self._dial_id = self._host.connection_table.dial(
            address, self._on_connected, lambda failure: self.fail(failure.reason)
        )

    def send_request(self, *arguments: bytes) -> None:
        """Send a request, and restart the response timeout."""
        assert self._connection is not None, "requests are sent only after connecting"
        self._host.connection_table.transmit(self._connection, encode_request(arguments))
        self._timer.set_in(self._response_timeout_us)

    def close(self) -> None:
        """Close the connection, or cancel the dial, without calling any callback."""
        self.is_closed = True
        self._timer.set(None)
        self._host.connection_table.cancel_dial(self._dial_id)
        if self._connection is not None:
            self._host.connection_table.close(self._connection)

    def fail(self, reason: str) -> None:
        """Close the probe and call `on_failure`, unless the probe is already closed."""
        if not self.is_closed:
            self.close()
            self._on_failure(reason)

    def _on_connected(self, dialled: ConnectionDialled) -> Endpoint:
        """Start authenticating if a cluster secret is set; otherwise send `INFO raft` directly."""
        self._connection, self.local_address = dialled.connection, dialled.local
        if self._host.cluster_secret.is_set:
            self._auth_exchange = self._host.cluster_secret.auth_exchange()
            self.send_request(*next(self._auth_exchange))
        else:
            self.send_request(b"INFO", b"raft")
        return self

    def on_data(self, data: bytes) -> None:
        """Parse received bytes, and pass a complete reply to authentication or to `on_response`.

        Only a node's peer port sends data that starts with `FRAME_MAGIC`.
        """
        if data.startswith(FRAME_MAGIC):  # a peer port starts with a Hello frame
            self.fail("that is a Raft port (-raftbind): use the member's client port (-listen)")
            return
        self._parser.feed(data)
        for reply in self._parser.take(1):  # only one request is outstanding at a time
            if self._auth_exchange is None:
                self._on_response(reply)
            else:
                self._continue_auth(self._auth_exchange, reply)
        if self._parser.error is not None:
            self.fail(f"not a Leto node: {self._parser.error}")

    def _continue_auth(self, exchange: AuthExchange, reply: Reply) -> None:
        """Send the next authentication request; at the end, send `INFO raft` or fail the probe."""
        try:
            self.send_request(*exchange.send(reply))
        except StopIteration as stop:
            self._auth_exchange = None
            if stop.value is None:
                self.send_request(b"INFO", b"raft")
            else:
                self.fail(stop.value)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Ignore backpressure, because a probe's requests are small."""

    def on_closed(self, reason: str) -> None:
        """Fail the probe, because the other side has closed the connection."""
        self.fail(reason)


@attrs.frozen(kw_only=True)
class ProbeResult:
    """The parsed reply of a node to `INFO raft`."""

    cluster_id: ClusterId = NO_CLUSTER
    node_id: NodeId | None = None  # None while the node is booting
    peer_address: str = ""  # empty if the node runs version 0.1
    leader_address: str = ""  # the leader's client address
    is_leader: bool = False
    is_blank: bool = True  # true if the node has no Raft configuration
    excluded_targets: tuple[str, ...] = ()  # the addresses that its operator has declared dead
    key_count: int | None = None  # None if the node runs version 0.2
    known_shard_ids: tuple[int, ...] = ()  # the cluster ids of the shards that the node knows
    is_held: bool = False  # true if the node is a restored shard that waits for RAFT MEET


def is_other_shard(result: ProbeResult, identity: NodeIdentity) -> bool:
    """Return whether the probed node is in another shard of our cluster.

    Each shard has its own cluster id, and it is enough that either node knows the other's. A
    restored shard that waits for RAFT MEET (`is_held`) counts too, if our cluster is sharded.
    """
    their_id, our_id = result.cluster_id, identity.cluster_id
    return their_id != our_id and (
        their_id in identity.known_shard_ids
        or our_id in result.known_shard_ids
        or (result.is_held and bool(identity.known_shard_ids))
    )


def parse_probe_result(reply: Reply) -> ProbeResult | None:
    """Parse the reply to `INFO raft`; return None for any other kind of reply.

    The reply consists of `name:value` lines. A node that lists no first member (`member0`) is
    blank: it has no Raft configuration. `founds_without` lists the -join addresses that the
    operator has declared dead, and `other_groups` the cluster ids of the shards that the node
    knows.
    """
    text = reply.text if isinstance(reply, Verbatim) else reply
    if not isinstance(text, bytes):
        return None
    fields = dict(line.partition(b":")[::2] for line in text.split(b"\r\n"))
    node_id, key_count = parse_hex_id(fields.get(b"node_id", b"")), fields.get(b"keys", b"")
    excluded = fields.get(b"founds_without", b"").decode("utf-8", "replace")
    shard_ids = fields.get(b"other_groups", b"")
    return ProbeResult(
        cluster_id=ClusterId(parse_hex_id(fields.get(b"cluster_id", b"")) or NO_CLUSTER),
        node_id=None if node_id is None else NodeId(node_id),
        peer_address=fields.get(b"peer_address", b"").decode("utf-8", "replace"),
        leader_address=fields.get(b"leader_address", b"").decode("utf-8", "replace"),
        is_leader=fields.get(b"raft_role") == b"leader",
        is_blank=b"member0" not in fields,
        excluded_targets=tuple(excluded.split(",")) if excluded else (),
        key_count=int(key_count) if key_count.isdigit() else None,
        is_held=b"held" in fields,
        known_shard_ids=tuple(
            [parse_hex_id(text) or NO_CLUSTER for text in shard_ids.split(b",") if text]
        ),
    )


def parse_hex_id(text: bytes) -> int | None:
    """Parse a 64-bit id in hexadecimal; return None if it is invalid."""
    try:
        value = int(text, 16)
    except ValueError:
        return None
    return value if 0 <= value < 1 << 64 else None
