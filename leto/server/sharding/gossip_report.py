"""The answer to `RAFT TELL`: what a node says about its group to a node of another group.

Responsible for the fields, and for their form as a reply.
"""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.kv.sharding.shard_map import Shard, decode_shards, encode_shards
from leto.resp import Reply

SHARED_STATE_NAMES: Final = ("users", "functions", "settings")
"""What all groups should have in common, though each group keeps its own copy."""


@attrs.frozen(kw_only=True)
class GossipReport:
    """A node's view of its group."""

    rows: tuple[Shard, ...]  # its table of all groups
    node_id: int
    leader_id: int  # 0: the node knows no leader
    up_node_ids: tuple[
        int, ...
    ]  # the nodes of its group to which it has links, and the node itself
    alive_shard_ids: tuple[int, ...]  # the groups that have answered it lately, and its own
    key_count: int
    digests: tuple[int, ...]  # one for each of `SHARED`

    def as_reply(self) -> Reply:
        """The report for the other node. Ids have 64 bits, which RESP's integers cannot hold."""
        return (
            encode_shards(self.rows),
            _encode_hex_list([self.node_id, self.leader_id]),
            _encode_hex_list(self.up_node_ids),
            _encode_hex_list(self.alive_shard_ids),
            self.key_count,
            _encode_hex_list(self.digests),
        )


def parse_report(reply: Reply) -> GossipReport | None:
    """Undo `GossipReport.as_reply`; None if the reply is something else. Later releases may add fields at the end."""
    match reply:
        case (bytes(table), bytes(ids), bytes(up), bytes(alive), int(keys), bytes(digests), *_):
            rows = decode_shards(table)
            if rows is None:
                return None
            try:
                node_id, leader_id = _decode_hex_list(ids)
                return GossipReport(
                    rows=rows,
                    node_id=node_id,
                    leader_id=leader_id,
                    up_node_ids=_decode_hex_list(up),
                    alive_shard_ids=_decode_hex_list(alive),
                    key_count=keys,
                    digests=_decode_hex_list(digests),
                )
            except ValueError:
                return None
    return None


def _encode_hex_list(numbers: Iterable[int]) -> bytes:
    return b" ".join([b"%x" % number for number in numbers])


def _decode_hex_list(text: bytes) -> tuple[int, ...]:
    return tuple([int(word, 16) for word in text.split()])
