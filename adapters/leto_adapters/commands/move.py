"""`leto move`: a new node takes the place of a member, so that a group goes to other machines.

Responsible for the order of the steps: the old member leaves only when the new node has all data and the same role. The command
keeps no state, so a repeated command continues.
"""

from collections.abc import Sequence
from typing import Final

from leto_adapters.commands import subcommand
from leto_adapters.commands.shards import (
    Leader,
    LeaderFinder,
    NoSuchMember,
    RetryLater,
    retry_until_done,
)
from leto_adapters.commands.subcommand import Failed

LAG_MAX: Final = 1_000  # entries: half a second of a busy cluster


def main(arguments: Sequence[str]) -> int:
    """Replace a member; 0 when the new node serves in its place."""
    parser = subcommand.Parser("move")
    parser.add_argument("old", metavar="OLD", help="the name of the member that leaves")
    parser.add_argument(
        "new", metavar="NEW", help="the name of the node that takes its place; start it with -join"
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)
    if options.old == options.new:
        parser.error("the new node needs a name of its own")

    def work() -> int:
        access = subcommand.load_credentials(options)
        leaders = LeaderFinder(options.address, access)
        retry_until_done(lambda: _run_next_step(leaders, options.old, options.new))
        return 0

    return subcommand.run("move", work)


def _run_next_step(leaders: LeaderFinder, old: str, new: str) -> None:
    """Do the next step. Return only when the old member has left."""
    try:
        leader = leaders.find_for_member(old)
    except NoSuchMember:
        found = [one for one in leaders.find_all() if new in one.members]
        if not found:
            raise
        names = ", ".join(sorted(found[0].members))
        print(f"{old} is not a member any more. Slots {found[0].slots} are at {names}")
        return
    if new not in leader.members:
        if any(new in one.members for one in leaders.find_all()):
            raise Failed(
                f"{new} belongs to another group: LEAVE it, and start it empty with -join {leader.address}"
            )
        raise RetryLater(f"waiting for {new}: start it with leto -id {new} -join {leader.address}")
    _prepare_replacement(leader, old, new)
    if leader.info["name"] == old:
        leader.execute("RAFT", "TRANSFER")
        raise RetryLater(f"{old} hands its leadership over")
    leader.execute("LEAVE", old)
    raise RetryLater(f"{old} leaves")


def _prepare_replacement(leader: Leader, old: str, new: str) -> None:
    """Give the new node the role and the priority of the old one, and wait until it has the data."""
    leaving, coming = leader.members[old], leader.members[new]
    role = "learner" if leaving["role"] == "learner" else "voter"
    if coming["role"] not in {role, "joining"} or (coming["role"], role) == ("joining", "learner"):
        leader.execute("RAFT", "ROLE", new, role)
    if coming["priority"] != leaving["priority"]:
        leader.execute("RAFT", "PRIORITY", new, leaving["priority"])
    commit_index = int(leader.info["commit_index"])
    lag = commit_index - int(coming.get("match_index", commit_index))
    if coming["link"] != "up":
        raise RetryLater(f"waiting for a link to {new}")
    if lag > LAG_MAX or coming["role"] != role:
        raise RetryLater(f"waiting until {new} has all data: it is {lag} entries behind")
