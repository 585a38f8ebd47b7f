"""`leto upgrade`: send RAFT UPGRADE to every shard, once all nodes run the same release."""

from argparse import Namespace
from collections.abc import Sequence
from functools import partial

from leto_adapters.cluster_client.leaders import LeaderFinder, RetryLater, retry_until_done
from leto_adapters.commands import subcommand
from leto_adapters.commands.status import collect_shard_reports
from leto_adapters.errors import Failed


def main(arguments: Sequence[str]) -> int:
    """Run `leto upgrade`; return 0 once all shards use the features of their release."""
    parser = subcommand.Parser("upgrade")
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)
    return subcommand.run("upgrade", lambda: _upgrade(options))


def _upgrade(options: Namespace) -> int:
    """Check all nodes first, since one upgraded shard would already rule out a rollback."""
    credentials = subcommand.load_credentials(options)
    _, reports = collect_shard_reports(options.address, credentials)
    names_by_version: dict[str, list[str]] = {}
    for report in reports:
        if not report.leader or not all(member.info for member in report.members):
            raise Failed(f"{report.problems[0]}; nothing was changed")
        for member in report.members:
            names_by_version.setdefault(member.info.version, []).append(member.name)
    if len(names_by_version) > 1:
        versions = [
            f"{version} on {', '.join(names)}" for version, names in names_by_version.items()
        ]
        raise Failed(
            f"the nodes run different releases ({'; '.join(versions)}); nothing was changed"
        )
    leaders = LeaderFinder(options.address, credentials)
    for report in reports:
        retry_until_done(partial(_upgrade_shard, leaders, report.cluster))
        shard = f"slots {report.slots}: " if len(reports) > 1 else ""
        print(f"{shard}all features of {next(iter(names_by_version))} are enabled")
    return 0


def _upgrade_shard(leaders: LeaderFinder, shard_id: int) -> None:
    for leader in leaders.find_all():
        if leader.info.cluster_id == shard_id:
            leader.execute("RAFT", "UPGRADE")
            return
    raise RetryLater(leaders.obstacle or "waiting for a leader")
