"""The result of a consistency check, which compares the data of all nodes.

The leader computes the result in `leto.server.keys.consistency_check`, and sends it to every node.
Each node shows it to operators.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from leto.raft.types import NodeId
from leto.resp import RESP3, Reply, ReplyParser, encode_reply
from leto.resp.quoting import quote_arg

if TYPE_CHECKING:
    from collections.abc import Iterator


@attrs.frozen(kw_only=True)
class DivergedNode:
    """A node whose data differs from that of the other nodes."""

    node_id: NodeId
    name: str
    consecutive_count: int  # consecutive checks in which it differed from a majority


@attrs.frozen(kw_only=True)
class CheckResult:
    """The outcome of one consistency check."""

    unix_ms: int  # when the check ended, by the replicated clock
    diverged_nodes: tuple[DivergedNode, ...] = ()
    has_majority: bool = True  # a majority agrees, so the diverged nodes are the wrong ones
    # The first differing keys; empty if the difference is not in a key.
    keys: tuple[bytes, ...] = ()

    def __str__(self) -> str:
        """Describe the result for operators."""
        if not self.diverged_nodes:
            return "equal"
        names = ", ".join([node.name for node in self.diverged_nodes])
        keys = " ".join(map(quote_arg, self.keys))
        difference = f"keys {keys}" if keys else "data other than keys"
        return (
            f"{names} differs: {difference}" if self.has_majority else f"nodes differ: {difference}"
        )

    def find_diverged_node(self, node_id: NodeId) -> DivergedNode | None:
        """Return the record of the given node, or None if that node has not diverged."""
        return next((node for node in self.diverged_nodes if node.node_id == node_id), None)

    def encode(self) -> bytes:
        """Encode the result as RESP, to send it to the other nodes."""
        diverged = [
            (b"%d" % node.node_id, node.name.encode(), node.consecutive_count)
            for node in self.diverged_nodes
        ]
        fields = (self.unix_ms, tuple(diverged), int(self.has_majority), self.keys)
        return encode_reply(fields, RESP3)

    @classmethod
    def decode(cls, data: bytes) -> CheckResult | None:
        """Decode the output of `encode`; return None if the data is malformed."""
        match decode_payload(data):
            case (int(unix_ms), tuple(diverged), int(has_majority), tuple(keys)):
                return cls(
                    unix_ms=unix_ms,
                    diverged_nodes=tuple(
                        [node for fields in diverged for node in _parse_diverged_node(fields)]
                    ),
                    has_majority=bool(has_majority),
                    keys=tuple([key for key in keys if isinstance(key, bytes)]),
                )
        return None


def _parse_diverged_node(fields: Reply) -> Iterator[DivergedNode]:
    """Yield the diverged node that `fields` encodes, or nothing if the fields are malformed."""
    match fields:
        case (bytes(node_id), bytes(name), int(consecutive_count)) if node_id.isdigit():
            name_text = name.decode("utf-8", "replace")
            yield DivergedNode(
                node_id=NodeId(int(node_id)), name=name_text, consecutive_count=consecutive_count
            )


def decode_payload(data: bytes) -> Reply:
    """Decode the RESP value in another node's message; return None if it is malformed."""
    parser = ReplyParser()
    parser.feed(data)
    return next(iter(parser.take(1)), None)
