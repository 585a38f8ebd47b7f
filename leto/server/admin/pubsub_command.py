"""PUBSUB: the subscribers of channels, at all nodes together.

Responsible for asking the other members, and for combining their answers. Processes of one application count each other in this
way. A node that does not answer in time is not counted.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final, TypeAlias

from leto.resp import ErrorReply, Reply, Request
from leto.server.admin.leader_commands import LeaderCommands
from leto.server.admin.status import ServerStatus
from leto.server.clients.connections import ClientConnection
from leto.server.clients.pubsub import PATTERNS_SUBCOMMAND, PUBSUB_COMMAND
from leto.server.host.timers import Timers
from leto.server.log import errors
from leto.server.log.pending import PendingAdminReply

RESPONSE_TIMEOUT_US: Final = 500_000

MergeReplies: TypeAlias = Callable[[Sequence[tuple[Reply, ...]]], Reply]
"""Combines the answers of several nodes; this node's is the first."""


class PubSubCommand:
    """Serves PUBSUB."""

    def __init__(
        self, status: ServerStatus, timers: Timers, leader_commands: LeaderCommands
    ) -> None:
        self._status = status
        self._timers = timers
        self._leader_commands = leader_commands

    def serve(self, connection: ClientConnection, request: Request) -> None:
        """PUBSUB subcommand [argument ...]: answer for this node and all that it reaches."""
        channels, node = self._status.clients.pubsub, self._status.member
        own, subcommand = channels.pubsub_reply(request), request[1].upper()
        if node is None or isinstance(own, ErrorReply) or subcommand not in _MERGE_FUNCTIONS:
            connection.reply(own)
            return
        join, asked = _MERGE_FUNCTIONS[subcommand], (PUBSUB_COMMAND, subcommand, *request[2:])
        if subcommand == b"NUMPAT":  # several nodes may have the same pattern
            asked = PUBSUB_COMMAND, PATTERNS_SUBCOMMAND
            own = channels.pubsub_reply(asked)
        assert isinstance(own, tuple), "a list, or there was an error"
        found, links = [own], node.links
        others = [
            member.node_id
            for member in node.raft_driver.status.configuration.members
            if member.node_id != node.identity.node_id
            and links.is_up(member.node_id)
            and links.peer_versions.supports_forwarding(member.node_id)
        ]
        if not others:
            connection.reply(join(found))
            return
        slot = PendingAdminReply(connection, request, self._status.turn.now, errors.CHANGE_UNKNOWN)
        connection.add_pending(slot)
        missing_count = len(others)

        def hear(reply: Reply) -> None:
            nonlocal missing_count
            missing_count -= 1
            if isinstance(reply, tuple):  # older nodes answer with an error
                found.append(reply)
            if not missing_count:
                slot.reply(join(found))

        for other in others:
            self._leader_commands.send_request(node, other, asked, hear)
        self._timers.call_in(RESPONSE_TIMEOUT_US, lambda: slot.reply(join(found)))


def _merge_unique(lists: Sequence[tuple[Reply, ...]]) -> Reply:
    return tuple(dict.fromkeys(chain.from_iterable(lists)))


def _merge_counts(lists: Sequence[tuple[Reply, ...]]) -> Reply:
    """Add the numbers, each of which follows a name."""
    counts = zip(*[one[1::2] for one in lists], strict=False)
    totals = [sum([count for count in column if isinstance(count, int)]) for column in counts]
    return tuple(chain.from_iterable(zip(lists[0][::2], totals, strict=False)))


_MERGE_FUNCTIONS: Final[dict[bytes, MergeReplies]] = {
    b"CHANNELS": _merge_unique,
    b"SHARDCHANNELS": _merge_unique,
    b"NUMSUB": _merge_counts,
    b"SHARDNUMSUB": _merge_counts,
    b"NUMPAT": lambda lists: len(dict.fromkeys(chain.from_iterable(lists))),
}
