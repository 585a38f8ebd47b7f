"""The result of a comparison of all nodes' data, for operators and for the other nodes.

`leto.server.keys.consistency_check` compares; every node hears the result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from leto.raft.types import NodeId
from leto.resp import RESP3, Reply, ReplyParser, encode_reply

if TYPE_CHECKING:
    from collections.abc import Iterator


@attrs.frozen(kw_only=True)
class DivergedNode:
    """A node whose data differs from that of the others."""

    node_id: NodeId
    name: str
    consecutive_count: int  # in how many comparisons in a row a majority has had other data


@attrs.frozen(kw_only=True)
class CheckResult:
    """The result of a comparison."""

    unix_ms: int  # the log's time
    diverged_nodes: tuple[DivergedNode, ...] = ()
    has_majority: bool = True  # a majority has equal data: the other nodes are wrong
    keys: tuple[bytes, ...] = ()  # the first keys that differ; none: the difference is not in a key

    def __str__(self) -> str:
        """The result in words."""
        if not self.diverged_nodes:
            return "equal"
        names = ", ".join([one.name for one in self.diverged_nodes])
        keys = " ".join([key.decode("utf-8", "backslashreplace") for key in self.keys])
        what = f"keys {keys}" if keys else "what belongs to no key"
        return f"{names} differs: {what}" if self.has_majority else f"nodes differ: {what}"

    def find_diverged_node(self, node_id: NodeId) -> DivergedNode | None:
        """The difference of a node, if there is one."""
        return next((one for one in self.diverged_nodes if one.node_id == node_id), None)

    def encode(self) -> bytes:
        """Encode the result for the other nodes."""
        differences = [
            (b"%d" % one.node_id, one.name.encode(), one.consecutive_count)
            for one in self.diverged_nodes
        ]
        said = (self.unix_ms, tuple(differences), int(self.has_majority), self.keys)
        return encode_reply(said, RESP3)

    @classmethod
    def decode(cls, data: bytes) -> CheckResult | None:
        """Decode the result; None if the bytes are not one."""
        match decode_payload(data):
            case (int(unix_ms), tuple(differences), int(has_majority), tuple(keys)):
                return cls(
                    unix_ms=unix_ms,
                    diverged_nodes=tuple(
                        [one for said in differences for one in _parse_diverged_node(said)]
                    ),
                    has_majority=bool(has_majority),
                    keys=tuple([key for key in keys if isinstance(key, bytes)]),
                )
        return None


def _parse_diverged_node(said: Reply) -> Iterator[DivergedNode]:
    match said:
        case (bytes(node_id), bytes(name), int(found_count)) if node_id.isdigit():
            name_text = name.decode("utf-8", "replace")
            yield DivergedNode(
                node_id=NodeId(int(node_id)), name=name_text, consecutive_count=found_count
            )


def decode_payload(data: bytes) -> Reply:
    """Decode the word of another node; None if it cannot be read."""
    parser = ReplyParser()
    parser.feed(data)
    return next(iter(parser.take(1)), None)
