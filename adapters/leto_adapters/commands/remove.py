"""`leto remove`: remove a node from its shard."""

from collections.abc import Sequence

from leto_adapters.cluster_client.jobs import is_database, list_jobs
from leto_adapters.cluster_client.leaders import (
    LeaderFinder,
    NoSuchMember,
    RetryLater,
    retry_until_done,
)
from leto_adapters.commands import subcommand
from leto_adapters.errors import Failed


def main(arguments: Sequence[str]) -> int:
    """Run `leto remove`; return 0 once the node is no longer a member."""
    parser = subcommand.Parser("remove")
    parser.add_argument("name", metavar="NAME", help="name of the node; it need not be running")
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)

    def remove() -> int:
        credentials = subcommand.load_credentials(options)
        leaders = LeaderFinder(options.address, credentials)
        try:
            leader = leaders.find_for_member(options.name)
        except RetryLater as error:
            raise Failed(
                leaders.obstacle
                or f"the shard of {options.name} has no leader: leto recover shows what to do"
            ) from error
        slots = leader.slots
        retry_until_done(lambda: _leave(leaders, options.name, leader.first_slot))
        if any(job.name == options.name for job in list_jobs(leader.info)):
            print(f"{options.name} is no longer a member")
        elif is_database(leader.info):
            print(f"{options.name} is no longer a member. Remove it from peers= on all hosts")
        elif "program_version" in leader.info.fields:
            print(f"{options.name} is no longer a member. Remove it from join= on all hosts")
        else:
            print(
                f"{options.name} no longer serves the slots {slots}. Remove it from -join on all nodes"
            )
        return 0

    return subcommand.run("remove", remove)


def _leave(leaders: LeaderFinder, name: str, first_slot: int) -> None:
    """Send LEAVE. Only its reply shows whether an earlier attempt has been committed."""
    try:
        leader = leaders.find_for_member(name)
    except NoSuchMember as error:
        matches = [each for each in leaders.find_all() if each.first_slot == first_slot]
        if not matches:
            raise RetryLater(f"waiting for a leader in the shard of {name}") from error
        leader = matches[0]
    try:
        leader.execute("LEAVE", name)
    except Failed as failure:
        if "no such member" not in str(failure):
            raise
