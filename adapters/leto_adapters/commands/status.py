"""`leto status`: how a cluster is, as each of its members tells.

Responsible for asking one node for the groups and their members, then each member, and for what in their
answers is a *problem*, which the exit code tells, and what deserves a *warning* only.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

import attrs

from leto.server.addresses import Address, parse_address
from leto.server.admin.health import memory_remedy
from leto_adapters.commands import subcommand
from leto_adapters.commands.shards import (
    ALL_SLOTS,
    InfoFields,
    Shard,
    numbered_fields,
    parse_member_fields,
    parse_other_shards,
    parse_slot_range,
)
from leto_adapters.commands.subcommand import Credentials, Failed

MEMBER_TIMEOUT_S: Final = 3.0
PARALLEL_REQUESTS_MAX: Final = 16
LAG_MAX: Final = 1_000  # entries: half a second of a busy cluster, whose members answer in turn


@attrs.define(kw_only=True)
class Member:
    """A member: what the node that was asked first knows of it, and what it says itself."""

    name: str
    node_id: str
    member_role: str  # voter, learner or joining
    link: str  # from the node that was asked first
    link_error: str  # why that node refuses a link; empty if it does not
    address: str  # of its clients; empty if that is not known
    info: InfoFields = attrs.field(factory=dict[str, str])
    error: str = ""  # why it has told nothing

    @property
    def role(self) -> str:
        """Its part in the cluster."""
        own = self.info.get("raft_role", "")
        return own if own == "leader" or self.member_role == "voter" else self.member_role


@attrs.frozen(kw_only=True)
class Report:
    """What is known of a cluster."""

    cluster: str = ""
    leader: str = ""
    last_index: int = 0  # up to where the log is committed, as far as any member knows
    check_result: str = (
        ""  # whether the members hold the same, and as of when; empty if that is not known
    )
    members: Sequence[Member] = ()
    problems: Sequence[str]
    warnings: Sequence[str] = ()
    slots: str = ALL_SLOTS
    other_shards: Sequence[Shard] = ()  # the other groups of a cluster that has divided

    @property
    def leader_info(self) -> InfoFields:
        """The INFO of the leader; empty if there is none."""
        return next((member.info for member in self.members if member.name == self.leader), {})


def main(arguments: Sequence[str]) -> int:
    """Print the state of a cluster; 0 if it is well."""
    parser = subcommand.Parser("status")
    parser.add_argument(
        "target",
        nargs="?",
        type=subcommand.parse_addresses,
        metavar="ADDRESS",
        help="the same as --address",
    )
    parser.add_switch("--json", "print JSON, for programs")
    subcommand.add_client_flags(parser)
    options = parser.parse_args(arguments)

    def work() -> int:
        access = subcommand.load_credentials(options)
        report = collect_report(options.target or options.address, access)
        groups = [report, *[_collect_shard_report(group, access) for group in report.other_shards]]
        groups.sort(key=lambda group: parse_slot_range(group.slots).start)
        whole = _merge_reports(report, groups)
        print(
            json.dumps(report_to_json(whole, groups), indent=2)
            if options.json
            else format_report(whole, groups)
        )
        return subcommand.EXIT_FAILURE if whole.problems else 0

    return subcommand.run("status", work)


def collect_report(addresses: Sequence[Address], access: Credentials) -> Report:
    """Ask the first node that knows a leader, or else answers, then every member.

    Raises:
        Failed: none answers, or it belongs to no cluster.
    """
    with subcommand.connect(addresses, access) as client:
        first, asked = subcommand.fetch_info(client), client.address
    for address in [] if first.get("leader") else addresses:  # it may have started just now
        with suppress(Failed):
            told = subcommand.fetch_info_at(address, access, MEMBER_TIMEOUT_S)
            if told.get("leader"):
                first, asked = told, address
                break
            if "member0" in told and "member0" not in first:
                first, asked = told, address
    members = parse_members(first, asked)
    if not members:
        state = "is still starting" if first.get("loading") == "1" else "belongs to no cluster yet"
        waits_for = first.get("waits_for")
        raise Failed(f"the node at {asked} {state}" + (f": {waits_for}" if waits_for else ""))
    if any(not member.address for member in members):
        _find_missing_addresses(members, addresses, access)
    with ThreadPoolExecutor(PARALLEL_REQUESTS_MAX) as threads:
        list(threads.map(lambda member: _fetch_member_info(member, access), members))
    last_index = max([_int_field(member, "commit_index") or 0 for member in members])
    return Report(
        cluster=first["cluster_id"],
        leader=_leader_name(members),
        last_index=last_index,
        check_result=_latest_check_result(members),
        members=members,
        problems=tuple(_find_problems(members, first["cluster_id"], last_index)),
        warnings=tuple(_find_warnings(members)),
        slots=first.get("slots") or ALL_SLOTS,
        other_shards=parse_other_shards(first),
    )


def _collect_shard_report(group: Shard, access: Credentials) -> Report:
    """Ask the members of another group. If none answers, that is the group's problem."""
    problem = "no node is known, so these slots are not served"
    try:
        if group.nodes:
            return attrs.evolve(
                collect_report(list(group.nodes.values()), access), slots=group.slots
            )
    except Failed as failed:
        problem = str(failed)
    return Report(problems=(problem,), slots=group.slots)


def _merge_reports(asked: Report, groups: Sequence[Report]) -> Report:
    """The report of the group that was asked, with the problems and warnings of all groups."""
    if len(groups) == 1:
        return asked
    problems = [f"slots {group.slots}: {text}" for group in groups for text in group.problems]
    warnings = dict.fromkeys([text for group in groups for text in group.warnings])
    return attrs.evolve(asked, problems=problems, warnings=list(warnings))


def parse_members(told: InfoFields, asked: Address) -> Sequence[Member]:
    """The members as a node's INFO names them; `asked` is where that node has answered."""
    members: list[Member] = []
    for fields in parse_member_fields(told).values():
        address = fields.get("client_address", "")
        is_asked = fields["id"] == told["node_id"]
        members.append(
            Member(
                name=fields["name"],
                node_id=fields["id"],
                member_role=fields["role"],
                link=fields["link"],
                link_error=fields.get("refused_for", ""),
                address=address or (str(asked) if is_asked else ""),
                info=told if is_asked else {},
            )
        )
    return sorted(members, key=lambda member: member.name)


def _find_missing_addresses(
    members: Sequence[Member], addresses: Sequence[Address], access: Credentials
) -> None:
    """Look for members whose address the node does not know that was asked: older ones say none."""
    for address in addresses:
        with suppress(Failed):
            told = subcommand.fetch_info_at(address, access, MEMBER_TIMEOUT_S)
            for member in members:
                if member.node_id == told.get("node_id"):
                    member.address, member.info = str(address), told
                elif not member.address and member.name == told.get("name"):
                    member.address = str(
                        address
                    )  # `_fetch_member_info` says what is wrong with the node there


def _fetch_member_info(member: Member, access: Credentials) -> None:
    if member.info:
        return  # it was asked first
    address = parse_address(member.address)
    if address is None:
        member.error = "its address for clients is unknown, because the node that was asked has not reached it yet"
        return
    try:
        told = subcommand.fetch_info_at(address, access, MEMBER_TIMEOUT_S)
    except Failed as failed:
        member.error = str(failed)
        return
    if told.get("node_id", member.node_id) == member.node_id:
        member.info = told
    elif told.get("name") == member.name:
        member.error = f"the node at {member.address} has started without the data of {member.name}"
    else:
        member.error = f"{member.address} is another node, {told.get('name')}"


def _latest_check_result(members: Sequence[Member]) -> str:
    """The latest result of RAFT COMPARE."""
    results = [
        (at_ms, member.info["compared"])
        for member in members
        if (at_ms := _int_field(member, "compared_at_ms"))
    ]
    if not results:
        return ""
    at_ms, result = max(results)
    return f"{result}, as of {datetime.fromtimestamp(at_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _leader_name(members: Sequence[Member]) -> str:
    leading = [member for member in members if member.role == "leader"]
    leading.sort(key=lambda member: _int_field(member, "term") or 0)
    return leading[-1].name if leading else ""


# --- what is wrong -----------------------------------------------------------------------


def _find_problems(members: Sequence[Member], cluster: str, last_index: int) -> Iterator[str]:
    if not _leader_name(members):
        yield "the cluster has no leader, and refuses writes"
    yield from dict.fromkeys(filter(None, [member.info.get("two_clusters") for member in members]))
    for member in members:
        told = member.info
        if member.error:
            yield f"{member.name}: {member.error}"
        elif told.get("loading") == "1":
            yield f"{member.name} is still starting"
        elif told.get("cluster_id") != cluster:
            yield f"{member.name} belongs to another cluster, {told.get('cluster_id')}"
        elif member.link != "up":
            reason = f": {member.link_error}" if member.link_error else ""
            yield f"{member.name} has no link to the node that was asked{reason}"
        elif (lag := _lag(member, last_index) or 0) > LAG_MAX:
            yield f"{member.name} is {lag} log entries behind"
        if told.get("aof_last_write_status") == "err":
            yield f"the disk of {member.name} is full: make room"
        if (
            0
            < (_int_field(member, "maxmemory") or 0)
            <= (_int_field(member, "used_memory_dataset") or 0)
        ):
            yield (
                f"{member.name} holds as much data as -maxmemory allows, and refuses writes:"
                f" {memory_remedy(derives=told.get('maxmemory_auto') == '1')}"
            )


def _find_warnings(members: Sequence[Member]) -> Iterator[str]:
    versions = sorted({member.info["leto_version"] for member in members if member.info})
    if len(versions) > 1:
        yield f"the members run different versions: {', '.join(versions)}"
    told = [text for member in members for text in numbered_fields(member.info, "warning")]
    yield from dict.fromkeys(told)  # several may say the same of the cluster
    for member in members:
        if member.info.get("serves_everybody") == "1":
            yield f"{member.name} has no password: everybody who can reach {member.address} can read and change all data"


# --- how it is shown ---------------------------------------------------------------------


def report_to_json(report: Report, groups: Sequence[Report]) -> Mapping[str, object]:
    """The report for programs. The fields outside of `groups` describe the group that was asked."""
    return {
        "healthy": not report.problems,
        "problems": report.problems,
        "warnings": report.warnings,
        **_shard_to_json(report),
        "groups": [_shard_to_json(group) for group in groups],
    }


def _shard_to_json(report: Report) -> Mapping[str, object]:
    return {
        "cluster": report.cluster or None,
        "slots": report.slots,
        "leader": report.leader or None,
        "compared": report.check_result or None,
        "members": [
            {
                "name": member.name,
                "role": member.role or None,
                "address": member.address or None,
                "link": member.link,
                "lag": _lag(member, report.last_index),
                "term": _int_field(member, "term"),
                "disk_free_bytes": _int_field(member, "disk_free_bytes"),
                "memory_bytes": _int_field(member, "used_memory_rss"),
                "memory_max_bytes": _int_field(member, "total_system_memory"),
                "version": member.info.get("leto_version"),
            }
            for member in report.members
        ],
    }


def format_report(report: Report, groups: Sequence[Report]) -> str:
    """The report for people: a line for each group if there are several, a line for each member, then what is wrong."""
    lines: list[str] = []
    if len(groups) > 1:
        header = ("SLOTS", "LEADER", "MEMBERS", "KEYS", "DATA", "REQUESTS/S")
        lines += [*_format_table(header, [_shard_row(group) for group in groups]), ""]
    lines += _format_table(
        ("NAME", "ROLE", "ADDRESS", "LINK", "LAG", "TERM", "DISK FREE", "MEMORY", "VERSION"),
        [_member_row(member, group) for group in groups for member in group.members],
    )
    for group in groups:
        if group.check_result:
            of_group = f" of slots {group.slots}" if len(groups) > 1 else ""
            lines.append(f"content{of_group}: {group.check_result}")
    lines += [f"problem: {problem}" for problem in report.problems]
    return "\n".join([*lines, *[f"warning: {warning}" for warning in report.warnings]])


def _shard_row(group: Report) -> Sequence[object]:
    told = group.leader_info
    rates = [_int_field(member, "instantaneous_ops_per_sec") or 0 for member in group.members]
    return (
        group.slots,
        group.leader,
        ",".join([member.name for member in group.members]),
        told.get("keys"),
        format_size(int(told["used_memory_dataset"])) if told else None,
        sum(rates) if rates else None,
    )


def _member_row(member: Member, group: Report) -> Sequence[object]:
    free_bytes = _int_field(member, "disk_free_bytes")
    return (
        member.name,
        member.role or ("down" if member.address else None),
        member.address,
        member.link,
        _lag(member, group.last_index),
        _int_field(member, "term"),
        None if free_bytes is None or free_bytes < 0 else format_size(free_bytes),
        _format_memory_use(member),
        member.info.get("leto_version"),
    )


def _format_table(header: Sequence[str], cells: Sequence[Sequence[object]]) -> list[str]:
    rows = [header, *[["-" if cell in {None, ""} else str(cell) for cell in row] for row in cells]]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def _format_memory_use(member: Member) -> str | None:
    """What the process takes of the memory that it may have."""
    taken, most = _int_field(member, "used_memory_rss"), _int_field(member, "total_system_memory")
    return f"{100 * taken / most:.0f} %" if taken is not None and most else None


def format_size(size_bytes: int) -> str:
    """A size as people read it."""
    size = float(size_bytes)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:  # noqa: PLR2004 - the ratio of the units
            return f"{size:.4g} {unit}"
        size /= 1024
    return f"{size:.4g} TiB"


def _lag(member: Member, last_index: int) -> int | None:
    """How many entries it has yet to apply."""
    applied = _int_field(member, "last_applied")
    return None if applied is None else last_index - applied


def _int_field(member: Member, field: str) -> int | None:
    text = member.info.get(field)
    return None if text is None else int(text)
