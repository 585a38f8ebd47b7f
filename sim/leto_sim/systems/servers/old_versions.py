"""Simulation of a node from an earlier release, which advertises an old level and wire version.

The log must not get a command that some member does not know: that member would skip it, and its
data would diverge.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import Final, Protocol

import attrs

from leto.control_commands import DATABASE, LEVEL, parse_level
from leto.kv import command_for, required_command_level, unwrap_envelope
from leto.levels import ALL_COMMANDS_LEVEL
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry
from leto.raft.types import NodeId, Term
from leto.resp import ErrorReply
from leto.wire import FrameReader, Hello, decode, encode
from leto_sim.systems.servers.checks.key_comparison import client_requests_in
from leto_sim.world.result import PropertyViolated

COMMANDS_KNOWN_TO_ALL: Final = "the log contains only commands that every member supports"
_FIRST_LEVELS_OF_WIRE_MINORS: Final = (2, 4, 7, 8, 9)  # from the wire version 1.1 on


def rewrite_hello_level(level: int, data: bytes) -> bytes:
    """Return outgoing peer data in which a leading `Hello` is that of a release with `level`."""
    hello = next(map(decode, FrameReader().feed(data)), None)
    if not isinstance(hello, Hello):
        return data
    minor = bisect_right(_FIRST_LEVELS_OF_WIRE_MINORS, level)
    return (
        encode(attrs.evolve(hello, command_level=level, minor=minor)) + data[len(encode(hello)) :]
    )


class VersionedMachine(Protocol):
    """A simulated machine whose server advertises a command level."""

    name: str
    command_level: int
    runs_old_release: bool

    @property
    def node_id(self) -> NodeId | None: ...


@attrs.define(eq=False)
class CommandLevelChecker:
    """A checker that the log has only commands that every member knows."""

    _machines: Sequence[VersionedMachine]
    _committed: Callable[[], Configuration | None]
    _checked_index: int = 0  # the last log index that was checked
    _is_log_unused: bool = True  # the log has no client command yet
    _allows_newest_level: bool = False
    # The term in which each voter was promoted. The leader of that term knows the voter's level.
    _promotion_terms: dict[NodeId | None, Term] = attrs.Factory(dict)

    def on_applied(self, entries: Sequence[Entry]) -> None:
        """Fail the run if an entry needs a higher command level than some member supports.

        Each entry is checked once, when the first node applies it. A request `DATABASE <index>
        LEVEL <level>` sets the cluster's command level. In an unused cluster that is legitimate
        despite an old member that the leader may not have met, and `_allows_newest_level` then
        turns the check off.
        """
        configuration = self._committed()
        for entry in entries:
            if entry.id.index <= self._checked_index or configuration is None:
                continue
            self._checked_index = entry.id.index
            self._record_promotions(entry)
            oldest_machine = self._oldest_member(configuration)
            if oldest_machine is None or not isinstance(entry.payload, Command):
                continue
            for request in client_requests_in(entry.payload.data):
                sets_level = request[0] == DATABASE and request[2] == LEVEL
                required_level = (
                    parse_level(request[3])
                    if sets_level
                    else required_command_level(unwrap_envelope(request))
                )
                self._allows_newest_level |= (
                    sets_level
                    and self._is_log_unused
                    and required_level >= ALL_COMMANDS_LEVEL
                    and not self._has_promoted_old_node(entry.id.term)
                )
                self._is_log_unused &= isinstance(command_for(unwrap_envelope(request)), ErrorReply)
                if required_level > oldest_machine.command_level and not self._allows_newest_level:
                    message = f"{b' '.join(request[:4])!r} at {entry.id} needs command level {required_level}"
                    message += f"; {oldest_machine.name} knows {oldest_machine.command_level}"
                    raise PropertyViolated(COMMANDS_KNOWN_TO_ALL, message)

    def _record_promotions(self, entry: Entry) -> None:
        """Remember the entry's term for each node that it makes a voter."""
        if isinstance(entry.payload, Configuration):
            self._promotion_terms = {
                node_id: self._promotion_terms.get(node_id, entry.id.term)
                for node_id in entry.payload.voters
            }

    def _has_promoted_old_node(self, term: Term) -> bool:
        """Return whether the leader of `term` has made a node of an older release a voter."""
        return any(
            machine.runs_old_release and self._promotion_terms.get(machine.node_id) == term
            for machine in self._machines
        )

    def _oldest_member(self, configuration: Configuration) -> VersionedMachine | None:
        """Return the member's machine that has the lowest command level, if any is a member."""
        member_machines = [
            machine
            for machine in self._machines
            if machine.node_id and configuration.member(machine.node_id)
        ]
        return min(member_machines, key=lambda machine: machine.command_level, default=None)
