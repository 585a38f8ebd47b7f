"""Which release each of the other nodes runs.

Responsible for the command level and the wire version that each peer has last named. A peer that has said nothing
since this process began counts as the first release. A leader looks here before it puts the first newer
command into the log. That entry raises the log's own level (`leto.control_commands`), so later leaders need not hear
from every member again. Up to the level of the last release, the leader raises the level when a client needs it.
Beyond that, older releases could not open the data any more, so an operator decides (`RAFT UPGRADE`).
"""

from collections.abc import Mapping
from typing import Final

from leto.raft.configuration import Configuration
from leto.raft.types import NodeId
from leto.wire import Hello

_FORWARDING_MINOR_VERSION: Final = (
    1  # the first minor version of the wire with which nodes forward writes
)
_WITHDRAWAL_MINOR_VERSION: Final = 2  # the first with which they can withdraw a forwarded write


class PeerVersions:
    """What the last Hello of each peer says about its release."""

    def __init__(self, hellos: Mapping[NodeId, Hello]) -> None:
        self._hellos = hellos

    def supports_forwarding(self, node_id: NodeId) -> bool:
        """Whether a peer takes writes from other nodes when it leads."""
        hello = self._hellos.get(node_id)
        return hello is not None and hello.minor >= _FORWARDING_MINOR_VERSION

    def supports_withdrawal(self, node_id: NodeId) -> bool:
        """Whether a peer lets other nodes withdraw writes when it leads."""
        hello = self._hellos.get(node_id)
        return hello is not None and hello.minor >= _WITHDRAWAL_MINOR_VERSION

    def members_below(
        self, level: int, configuration: Configuration, ourselves: NodeId, unknown_level: int = 1
    ) -> list[str]:
        """The names of the members below this level; `unheard` is the level of members that were never heard."""
        hellos = self._hellos
        return [
            member.name
            for member in configuration.members
            if member.node_id != ourselves
            and (
                hellos[member.node_id].command_level if member.node_id in hellos else unknown_level
            )
            < level
        ]

    def program_versions(
        self, configuration: Configuration, ourselves: NodeId
    ) -> dict[str, int | None]:
        """The version of the program of each other member, by name; None if the member was never heard."""
        hellos = {member.name: self._hellos.get(member.node_id) for member in configuration.members}
        ours = configuration.member(ourselves)
        return {
            name: None if hello is None else hello.program_version
            for name, hello in sorted(hellos.items())
            if ours is None or name != ours.name
        }

    def all_support_forwarding(self, configuration: Configuration, ourselves: NodeId) -> bool:
        """Whether every member takes writes from other nodes when it leads."""
        others = [member.node_id for member in configuration.members]
        return all(other == ourselves or self.supports_forwarding(other) for other in others)
