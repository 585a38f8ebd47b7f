"""`leto divide`: some members of a group become a new group, which owns half of the data.

Responsible for the checks before a division, and for its steps: `RAFT ROLE name LEARNER` for each node, `RAFT WEIGH`,
`RAFT DIVIDE`. The command keeps no state. It looks at the cluster before each step, so a repeated command continues.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import attrs

from leto.server.addresses import parse_address
from leto_adapters.commands import subcommand
from leto_adapters.commands.shards import (
    InfoFields,
    Leader,
    LeaderFinder,
    RetryLater,
    parse_other_shards,
    parse_subfields,
    retry_until_done,
)
from leto_adapters.commands.status import format_size
from leto_adapters.commands.subcommand import Failed, Unreachable

CROSSSLOT_WINDOW_S: Final = 86_400  # commands across slots that are older do not count

_CROSSSLOT_FIELD_PREFIX: Final = "crossslot_"


def main(arguments: Sequence[str]) -> int:
    """Divide a group; 0 when both groups serve and have deleted the keys of the other."""
    parser = subcommand.Parser("divide")
    parser.add_argument(
        "names", nargs="+", metavar="NAME", help="the members that become the new group"
    )
    parser.add_argument(
        "--slot",
        type=int,
        metavar="N",
        help="the first slot of the new group (default: the slot that halves the data)",
    )
    parser.add_switch(
        "--anyway", "divide although applications use commands with keys of several slots"
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)
    if len(set(options.names)) < len(options.names):
        parser.error("name each node once")

    def work() -> int:
        access = subcommand.load_credentials(options)
        leaders = LeaderFinder(options.address, access)
        retry_until_done(
            _Split(leaders, options.names, options.slot, is_checked=options.anyway).run_next_step
        )
        return 0

    return subcommand.run("divide", work)


@attrs.define
class _Split:
    """One run of the command."""

    leaders: LeaderFinder
    names: Sequence[str]
    first_slot: int | None
    is_checked: bool = attrs.field(kw_only=True)

    def run_next_step(self) -> None:
        """Do the next step. Return only when the division has ended.

        Raises:
            NotYet: there are more steps.
            Failed: the division is not possible.
        """
        leader = self.leaders.find_for_member(self.names[0])
        if leader.first_slot and set(leader.members) == set(self.names):
            self._check_finished(leader)
            return
        if any(set(group.nodes) == set(self.names) for group in parse_other_shards(leader.info)):
            raise RetryLater("waiting until the new group has a leader")
        self._check_preconditions(leader)
        for name in self.names:
            if leader.members[name]["role"] not in {"learner", "dividing"}:
                leader.execute("RAFT", "ROLE", name, "LEARNER")
        if self.first_slot is None:
            self.first_slot = self._find_split_point(leader)
        leader.execute("RAFT", "DIVIDE", self.first_slot, *self.names)
        raise RetryLater("waiting until the new group has a leader")

    def _check_preconditions(self, leader: Leader) -> None:
        if "slots" not in leader.info:
            raise Failed(
                f"{leader.info['name']} cannot divide: it needs Leto 0.3 or newer, and keys"
            )
        strangers = [name for name in self.names if name not in leader.members]
        if strangers:
            raise Failed(
                f"{strangers[0]} is not in the group of {self.names[0]}: start it with -join {leader.address}"
            )
        roles = [
            fields["role"] for name, fields in leader.members.items() if name not in self.names
        ]
        if "voter" not in roles:
            raise Failed("no voter would stay: name only the nodes of the new group")
        if self.is_checked:
            return
        told = list(self._fetch_member_infos(leader))
        crossings = _describe_crossslot_commands(told)
        if crossings:
            raise Failed(
                f"applications have used keys of several slots in one command in the last day: {crossings}."
                " After a division, these commands get CROSSSLOT. Give their keys a common {hash tag}, or"
                " repeat with --anyway"
            )
        self.is_checked = True
        if any(one.get("writes") in {"refuse", "readonly"} for one in told):
            print(
                "note: only clients of Redis Cluster follow MOVED, and they need -writes moved."
                " All other clients need -writes forward",
                file=sys.stderr,
            )

    def _fetch_member_infos(self, leader: Leader) -> Iterator[InfoFields]:
        """Each node counts the commands of its own clients."""
        for fields in leader.members.values():
            address = parse_address(fields["client_address"])
            if address is not None:
                with suppress(Unreachable):
                    yield subcommand.fetch_info_at(address, leader.access)

    def _find_split_point(self, leader: Leader) -> int:
        match leader.execute("RAFT", "WEIGH"):
            case (_, int(slot), _, int(lower_bytes), _, int(upper_bytes)):
                first, last = leader.slots.split("-")
                print(
                    f"slots {first}-{slot - 1} stay ({format_size(lower_bytes)}), slots {slot}-{last} go to"
                    f" {', '.join(self.names)} ({format_size(upper_bytes)})",
                    flush=True,
                )
                return slot
        raise Failed(f"{leader.address} does not answer as a node of Leto does")

    def _check_finished(self, new: Leader) -> None:
        """Wait until the old group has removed the nodes, and both have deleted the keys of the other."""
        leaders = self.leaders.find_all()
        before = [one for one in leaders if one.slots.endswith(f"-{new.first_slot - 1}")]
        if not before:
            raise RetryLater("waiting for a leader in the old group")
        both = (before[0], new)
        percent = min([int(leader.info["swept_percent"]) for leader in both])
        if percent < 100:  # noqa: PLR2004 - all
            raise RetryLater(f"both groups serve, and delete the keys of the other: {percent} %")
        if waited_for := before[0].info["division_waits_for"]:
            raise RetryLater(
                f"both groups serve; waiting until these nodes have moved: {waited_for}"
            )
        for leader in both:
            names = ", ".join(sorted(leader.members))
            print(f"slots {leader.slots}: {leader.info['keys']} keys at {names}")


def _describe_crossslot_commands(told: Sequence[InfoFields]) -> str:
    """The commands that have lately had keys of several slots, with how often."""
    calls: dict[str, int] = {}
    for field, line in [item for one in told for item in one.items()]:
        parts = parse_subfields(line) if field.startswith(_CROSSSLOT_FIELD_PREFIX) else None
        if parts is not None and int(parts["seconds_ago"]) < CROSSSLOT_WINDOW_S:
            name = field.removeprefix(_CROSSSLOT_FIELD_PREFIX).upper()
            calls[name] = calls.get(name, 0) + int(parts["calls"])
    return ", ".join([f"{name} ({count})" for name, count in sorted(calls.items())])
