"""`leto move`: replace a member of a shard with a new node, for example on another host.

The old member is removed only after the new node has caught up and has the same role. The command
stores no state, so running it again resumes an interrupted move.
"""

import shlex
from collections.abc import Sequence
from typing import Final

from leto_adapters.cluster_client.info import ALL_SLOTS
from leto_adapters.cluster_client.leaders import (
    Leader,
    LeaderFinder,
    NoSuchMember,
    RetryLater,
    retry_until_done,
)
from leto_adapters.commands import subcommand
from leto_adapters.errors import Failed

LAG_MAX: Final = 1_000  # log entries; about half a second of writes on a busy cluster


def main(arguments: Sequence[str]) -> int:
    """Run `leto move`; return 0 once the new node has replaced the old member."""
    parser = subcommand.Parser("move")
    parser.add_argument("old", metavar="OLD", help="name of the member to remove")
    parser.add_argument(
        "new", metavar="NEW", help="name of the node that replaces it; start it with -join"
    )
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)
    if options.old == options.new:
        parser.error("the new node must have a different name")

    def move() -> int:
        """Repeat the steps of the move until the old member has left, and return exit code 0."""
        credentials = subcommand.load_credentials(options)
        leaders = LeaderFinder(options.address, credentials)
        retry_until_done(lambda: _run_next_step(leaders, options.old, options.new))
        return 0

    return subcommand.run("move", move)


def _run_next_step(leaders: LeaderFinder, old_name: str, new_name: str) -> None:
    """Perform the next step of the move, raising `RetryLater` until the old member has left.

    The steps are: wait for the new node to join, give it the old member's role and let it catch up,
    transfer the leadership if the old member leads, and remove the old member. The caller repeats
    this call, and prints the message of each `RetryLater` as progress.
    """
    try:
        leader = leaders.find_for_member(old_name)
    except NoSuchMember:
        new_node_leaders = [
            shard_leader for shard_leader in leaders.find_all() if new_name in shard_leader.members
        ]
        if not new_node_leaders:
            raise
        names = ", ".join(sorted(new_node_leaders[0].members))
        slots = new_node_leaders[0].slots
        served = "The members are" if slots == ALL_SLOTS else f"Slots {slots} are served by"
        print(f"{old_name} is not a member any more. {served} {names}")
        return
    if new_name not in leader.members:
        if any(new_name in shard_leader.members for shard_leader in leaders.find_all()):
            raise Failed(
                f"{new_name} belongs to another shard: remove it there with LEAVE, and start it"
                f" with an empty data directory and -join {leader.address_for_peers}"
            )
        flags = shlex.join(["-id", new_name, "-join", str(leader.address_for_peers)])
        raise RetryLater(
            f"waiting for {new_name}: start it with the cluster's settings, and with {flags}"
        )
    _prepare_replacement(leader, old_name, new_name)
    if leader.info.name == old_name:
        leader.execute("RAFT", "TRANSFER")
        raise RetryLater(f"{old_name} is transferring its leadership")
    leader.execute("LEAVE", old_name)
    raise RetryLater(f"{old_name} leaves")


def _prepare_replacement(leader: Leader, old_name: str, new_name: str) -> None:
    """Give the new node the old one's role and priority; raise `RetryLater` until it catches up.

    A `joining` node becomes a voter by itself, so it needs a command only to stay a learner.
    """
    old_member, new_member = leader.members[old_name], leader.members[new_name]
    role = "learner" if old_member.role == "learner" else "voter"
    if new_member.role not in {role, "joining"} or (new_member.role, role) == (
        "joining",
        "learner",
    ):
        leader.execute("RAFT", "ROLE", new_name, role)
    if new_member.priority != old_member.priority:
        leader.execute("RAFT", "PRIORITY", new_name, old_member.priority)
    commit_index = int(leader.info.fields["commit_index"])
    lag = 0 if new_member.match_index is None else commit_index - new_member.match_index
    if new_member.link != "up":
        raise RetryLater(f"waiting for a link to {new_name}")
    if lag > LAG_MAX or new_member.role != role:
        raise RetryLater(f"waiting until {new_name} has all data: it is {lag} entries behind")
