"""Which group serves a client's request, as far as this node knows before the request enters the log.

The state machine has the last word (`leto.kv.groups`). This check saves the log the requests that it would refuse, and names the
node that leads the other group now.

While there is one group, nothing is refused. The node only counts the commands whose keys belong to several slots, because these
stop working at the first division.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from leto.kv import COMMANDS
from leto.kv.groups.slots import SEVERAL_SLOTS, common_slot, has_one_key, slot_in, slot_of
from leto.kv.groups.table import moved
from leto.kv.requests.envelope import command_in
from leto.resp import ErrorReply, Request
from leto.server.groups.neighbours import Neighbours
from leto.server.host.turn import Turn

WORDS_MAX: Final = 200
"""The check looks at this many words of a request, or commands of a transaction, while there is one group."""

_FEW_KEYS: Final = (b"0", b"1")
_SCRIPT_WORDS: Final = 3  # its name, its text, and the number of its keys


@attrs.define
class Crossing:
    """How often a command had keys of several slots. Of a pipeline of equal commands, the first one counts."""

    count: int = 0
    last_ms: int = 0  # Unix time


class Directing:
    """Judges the requests whose commands are in `names`."""

    def __init__(self, turn: Turn, neighbours: Neighbours) -> None:
        self._turn = turn
        self._neighbours = neighbours
        with_keys = [
            command
            for command in COMMANDS
            if command.is_executed and (command.places or command.subcommands)
        ]
        self._with_keys = frozenset([command.name for command in with_keys])
        self._with_several_keys = frozenset([c.name for c in with_keys if not has_one_key(c)])
        self._scripts = frozenset([c.name for c in with_keys if c.group == "scripting"])
        self.names = self._with_several_keys
        self.crossings: dict[str, Crossing] = {}  # by command, since this process began

    def groups_changed(self) -> None:
        """The table of groups has changed."""
        is_divided = self._neighbours.table is not None
        self.names = self._with_keys if is_divided else self._with_several_keys

    def are_served_here(self, name: str, requests: list[Request]) -> bool:
        """Whether this group executes all these requests of one command."""
        table = self._neighbours.table
        if table is None:
            self._count(name, requests[0])
            return True
        has_one = name not in self._with_several_keys
        for request in requests:
            if not table.serves(slot_of(request[1]) if has_one else slot_in(request)):
                return False
        return True

    def objection_to(self, name: str, request: Request) -> ErrorReply | None:
        """Why this group does not execute a request, or None."""
        if self._neighbours.table is None:
            self._count(name, command_in(request))
            return None
        return self.objection_to_slot(slot_in(request))

    def objection_to_transaction(
        self, watched: Iterable[tuple[int, bytes]], requests: Sequence[Request]
    ) -> ErrorReply | None:
        """Why this group does not execute a transaction, or None. The state machine checks the rest of a long one."""
        slots = [slot_of(key) for (_, key), _ in zip(watched, range(WORDS_MAX), strict=False)]
        slots += [slot_in(request) for request in requests[:WORDS_MAX] if len(request) < WORDS_MAX]
        slot = common_slot(slots)
        if slot == SEVERAL_SLOTS and self._neighbours.table is None:
            self._note("exec")
        return self.objection_to_slot(slot)

    def objection_to_slot(self, slot: int) -> ErrorReply | None:
        """Why this group does not execute requests of that slot, or None."""
        table = self._neighbours.table
        if table is None or table.serves(slot):
            return None
        neighbour = self._neighbours.by_id.get(table.owner_of(slot).group_id) if slot >= 0 else None
        return moved(slot, neighbour.node.address) if neighbour else table.objection_to_slot(slot)

    def _count(self, name: str, request: Request) -> None:
        if len(request) < _SCRIPT_WORDS or (name in self._scripts and request[2] in _FEW_KEYS):
            return  # as with most scripts: there is at most one key
        if slot_in(request[: WORDS_MAX + 1]) == SEVERAL_SLOTS:
            self._note(name)

    def _note(self, name: str) -> None:
        crossing = self.crossings.setdefault(name, Crossing())
        crossing.count += 1
        crossing.last_ms = self._turn.unix_ms
