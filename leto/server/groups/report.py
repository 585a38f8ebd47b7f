"""The answer to `RAFT TELL`: what a node says about its group to a node of another group.

Responsible for the fields, and for their form as a reply.
"""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.kv.groups.table import Group, decode_groups, encode_groups
from leto.resp import Reply

SHARED: Final = ("users", "functions", "settings")
"""What all groups should have in common, though each group keeps its own copy."""


@attrs.frozen(kw_only=True)
class Report:
    """A node's view of its group."""

    rows: tuple[Group, ...]  # its table of all groups
    node_id: int
    leader_id: int  # 0: the node knows no leader
    up_ids: tuple[int, ...]  # the nodes of its group to which it has links, and the node itself
    alive_ids: tuple[int, ...]  # the groups that have answered it lately, and its own
    key_count: int
    digests: tuple[int, ...]  # one for each of `SHARED`

    def as_reply(self) -> Reply:
        """The report for the other node. Ids have 64 bits, which RESP's integers cannot hold."""
        return (
            encode_groups(self.rows),
            _written([self.node_id, self.leader_id]),
            _written(self.up_ids),
            _written(self.alive_ids),
            self.key_count,
            _written(self.digests),
        )


def report_in(reply: Reply) -> Report | None:
    """Undo `Report.as_reply`; None if the reply is something else. Later releases may add fields at the end."""
    match reply:
        case (bytes(table), bytes(ids), bytes(up), bytes(alive), int(keys), bytes(digests), *_):
            rows = decode_groups(table)
            if rows is None:
                return None
            try:
                node_id, leader_id = _numbers_in(ids)
                return Report(
                    rows=rows,
                    node_id=node_id,
                    leader_id=leader_id,
                    up_ids=_numbers_in(up),
                    alive_ids=_numbers_in(alive),
                    key_count=keys,
                    digests=_numbers_in(digests),
                )
            except ValueError:
                return None
    return None


def _written(numbers: Iterable[int]) -> bytes:
    return b" ".join([b"%x" % number for number in numbers])


def _numbers_in(text: bytes) -> tuple[int, ...]:
    return tuple([int(word, 16) for word in text.split()])
