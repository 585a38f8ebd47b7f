"""Which group serves a client's request, as far as this node knows before the request enters the log.

The state machine has the last word (`leto.kv.sharding`). This check saves the log the requests that it would refuse, and names the
node that leads the other group now.

While there is one group, nothing is refused. The node only counts the commands whose keys belong to several slots, because these
stop working at the first division.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from leto.kv import COMMANDS
from leto.kv.requests.envelope import unwrap_envelope
from leto.kv.sharding.shard_map import moved_error
from leto.kv.sharding.slots import SEVERAL_SLOTS, common_slot, has_one_key, slot_of, slot_of_request
from leto.resp import ErrorReply, Request
from leto.server.host.turn import Turn
from leto.server.sharding.gossip import ShardGossip

INSPECTED_ARGS_MAX: Final = 200
"""The check looks at this many words of a request, or commands of a transaction, while there is one group."""

_AT_MOST_ONE_KEY: Final = (b"0", b"1")
_SCRIPT_ARGS_MIN: Final = 3  # its name, its text, and the number of its keys


@attrs.define
class CrossSlotStats:
    """How often a command had keys of several slots. Of a pipeline of equal commands, the first one counts."""

    count: int = 0
    last_seen_ms: int = 0  # Unix time


class Redirector:
    """Judges the requests whose commands are in `checked_commands`."""

    def __init__(self, turn: Turn, gossip: ShardGossip) -> None:
        self._turn = turn
        self._gossip = gossip
        with_keys = [
            command
            for command in COMMANDS
            if command.runs_in_machine and (command.key_specs or command.subcommands)
        ]
        self._keyed_commands = frozenset([command.name for command in with_keys])
        self._multi_key_commands = frozenset([c.name for c in with_keys if not has_one_key(c)])
        self._script_commands = frozenset([c.name for c in with_keys if c.group == "scripting"])
        self.checked_commands = self._multi_key_commands
        self.cross_slot_stats: dict[
            str, CrossSlotStats
        ] = {}  # by command, since this process began

    def on_shard_map_change(self) -> None:
        """The table of groups has changed."""
        is_divided = self._gossip.shard_map is not None
        self.checked_commands = self._keyed_commands if is_divided else self._multi_key_commands

    def are_served_here(self, name: str, requests: list[Request]) -> bool:
        """Whether this group executes all these requests of one command."""
        table = self._gossip.shard_map
        if table is None:
            self._count_if_cross_slot(name, requests[0])
            return True
        has_one = name not in self._multi_key_commands
        for request in requests:
            if not table.serves_slot(slot_of(request[1]) if has_one else slot_of_request(request)):
                return False
        return True

    def check_request(self, name: str, request: Request) -> ErrorReply | None:
        """Why this group does not execute a request, or None."""
        if self._gossip.shard_map is None:
            self._count_if_cross_slot(name, unwrap_envelope(request))
            return None
        return self.check_slot(slot_of_request(request))

    def check_transaction(
        self, watched: Iterable[tuple[int, bytes]], requests: Sequence[Request]
    ) -> ErrorReply | None:
        """Why this group does not execute a transaction, or None. The state machine checks the rest of a long one."""
        slots = [
            slot_of(key) for (_, key), _ in zip(watched, range(INSPECTED_ARGS_MAX), strict=False)
        ]
        slots += [
            slot_of_request(request)
            for request in requests[:INSPECTED_ARGS_MAX]
            if len(request) < INSPECTED_ARGS_MAX
        ]
        slot = common_slot(slots)
        if slot == SEVERAL_SLOTS and self._gossip.shard_map is None:
            self._record_cross_slot("exec")
        return self.check_slot(slot)

    def check_slot(self, slot: int) -> ErrorReply | None:
        """Why this group does not execute requests of that slot, or None."""
        table = self._gossip.shard_map
        if table is None or table.serves_slot(slot):
            return None
        neighbour = (
            self._gossip.remote_shards.get(table.owner_of(slot).shard_id) if slot >= 0 else None
        )
        return (
            moved_error(slot, neighbour.likely_leader.address)
            if neighbour
            else table.check_slot(slot)
        )

    def _count_if_cross_slot(self, name: str, request: Request) -> None:
        if len(request) < _SCRIPT_ARGS_MIN or (
            name in self._script_commands and request[2] in _AT_MOST_ONE_KEY
        ):
            return  # as with most scripts: there is at most one key
        if slot_of_request(request[: INSPECTED_ARGS_MAX + 1]) == SEVERAL_SLOTS:
            self._record_cross_slot(name)

    def _record_cross_slot(self, name: str) -> None:
        crossing = self.cross_slot_stats.setdefault(name, CrossSlotStats())
        crossing.count += 1
        crossing.last_seen_ms = self._turn.unix_ms
