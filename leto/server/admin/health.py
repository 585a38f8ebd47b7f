"""Warnings about problems that will soon hurt clients, each with its remedy.

Responsible for what one node knows about itself and about the others. `leto status`, the node's page, INFO and the log show
the warnings. Problems that hurt clients already, such as a full disk, are logged where they are noticed. The figures
behind the warnings are also metrics, and `examples/monitoring` has alerts for them.
"""

from typing import TYPE_CHECKING, Final

from leto.control_commands import COMMAND_LEVEL
from leto.server.admin.status import ServerStatus
from leto.server.host.turn import Turn

if TYPE_CHECKING:
    from leto.raft.types import Micros

LAG_MAX: Final = 1_000  # entries: half a second of a busy cluster, whose members answer in turn
DISK_FULL_WARNING_US: Final = 3 * 86_400_000_000
CERTIFICATE_WARNING_DAYS: Final = 21
CLOCK_SKEW_WARNING_MS: Final = 1_000  # well over what a delayed ping makes of it
MEMORY_SHARE_MAX: Final = 0.9

CHECK_INTERVAL_US: Final = 10_000_000
REPEAT_INTERVAL_US: Final = 3_600_000_000

_DAY_MS: Final = 86_400_000
_HOUR_US: Final = 3_600_000_000


def health_warnings(server: ServerStatus) -> dict[str, str]:
    """All warnings: the text names the node, and the key is a short name for programs."""
    return _node_warnings(server) | _cluster_warnings(server) | dict(server.extra_warnings())


def _node_warnings(server: ServerStatus) -> dict[str, str]:
    found: dict[str, str] = {}
    name = server.settings.name
    full_in_us = server.disk_space.time_until_full_us
    if full_in_us is not None and full_in_us < DISK_FULL_WARNING_US:
        found["disk_fills"] = (
            f"the disk of {name} will be full in {full_in_us // _HOUR_US} hours, if it keeps filling like this:"
            " delete keys or other files, or enlarge the disk"
        )
    days = certificate_days_left(server)
    if days is not None and days < CERTIFICATE_WARNING_DAYS:
        when = f"expires in {days} days" if days > 0 else "expires today"
        if days < 0:
            when = "has expired, and other nodes refuse it"
        found["certificate_ends"] = (
            f"the certificate of {name} {when}: create a new one with leto certs; the node will use it automatically"
        )
    off_ms = clock_skew_ms(server)
    if abs(off_ms) > CLOCK_SKEW_WARNING_MS:
        where = "ahead of" if off_ms > 0 else "behind"
        found["clock_off"] = (
            f"the clock of {name} is {abs(off_ms) / 1000:.1f} s {where} the majority: on that machine, run timedatectl set-ntp true"
        )
    data_bytes, data_max_bytes = server.machine.memory_bytes, server.runtime_config.memory_max_bytes
    use = server.process_usage() if server.process_usage is not None else None
    if MEMORY_SHARE_MAX * data_max_bytes < data_bytes < data_max_bytes:
        found["memory_runs_out"] = (
            f"the data of {name} has reached {100 * data_bytes // data_max_bytes} % of -maxmemory, and at 100 %"
            f" the node refuses writes: {memory_remedy(derives=server.runtime_config.derives_memory_max)}"
        )
    elif use is not None and use.resident_bytes > MEMORY_SHARE_MAX * use.memory_max_bytes > 0:
        found["memory_runs_out"] = (
            f"{name} uses {100 * use.resident_bytes // use.memory_max_bytes} % of its memory limit:"
            " delete keys, or raise the limit"
        )
    return found


def _cluster_warnings(server: ServerStatus) -> dict[str, str]:
    found: dict[str, str] = {}
    consensus, spare, name = server.cluster_view, spare_voter_count(server), server.settings.name
    if consensus is None:
        return found
    if is_half_upgraded(server) and not consensus.members_below(COMMAND_LEVEL):
        found["half_upgraded"] = (
            "all nodes run the new release, but the cluster still writes the log for the previous one:"
            " send RAFT UPGRADE to use all new features. After that, no node can go back"
        )
    raft, links, here = consensus.raft, consensus.links, consensus.identity.node_id
    compared = server.last_check_result
    if compared is not None and compared.diverged_nodes:
        remedy = (
            "it copies the data of the others"
            if compared.has_majority
            else "find out which one is wrong, remove it with LEAVE, and start it with an empty data directory"
        )
        found["nodes_differ"] = f"{compared}; {remedy}"
    others = [m for m in raft.configuration.members if m.is_voter and m.node_id != here]
    away = [member.name for member in others if not links.is_up(member.node_id)]
    if spare is not None and spare < 0:
        found["no_majority"] = (
            f"{name} reaches too few nodes for writes: start {' and '.join(away)}. Only if the disks of a"
            f" majority are lost for good: RAFT RECOVER LOST {' '.join(away)}"
        )
    elif spare == 0 and not others:
        found["survives_no_loss"] = (
            f"{name} is the only node that has the data, so its loss would be final: start new nodes"
            f" with -join {consensus.identity.client_address}"
        )
    elif spare == 0:
        remedy = (
            f"start {' and '.join(away)}; to replace a node that has lost its disk, first send LEAVE {away[0]}"
            if away
            else "add a node to the cluster"
        )
        found["survives_no_loss"] = f"the loss of one more node stops all writes: {remedy}"
    peers = [member.node_id for member in raft.configuration.members if member.node_id != here]
    if peers and server.settings.join is None and server.store is not None:
        addresses = [consensus.links.client_addresses.public_address(node_id) for node_id in peers]
        join = ",".join(filter(None, (str(consensus.identity.client_address), *addresses)))
        found["has_no_join"] = (
            f"{name} runs without -join: if it loses its disk, it will start a new, empty cluster."
            f" Write -join {join} into its settings; the next start will use it"
        )
    for follower in raft.followers:
        member = raft.configuration.member(follower.node_id)
        lag = raft.commit_index - follower.match_index
        if member is not None and lag > LAG_MAX and links.is_up(follower.node_id):
            found[f"behind_{member.name}"] = (
                f"{member.name} is {lag} log entries behind: stop no other node until it has caught up."
                " If the number grows, check its disk and network"
            )
    return found


def is_half_upgraded(server: ServerStatus) -> bool:
    """Whether the log is written for an older release than this one."""
    machine = server.machine
    is_old = machine.stamp_ms > 0 and machine.command_level < COMMAND_LEVEL
    return is_old and machine.supports_levels and not machine.upgrades_itself


def certificate_days_left(server: ServerStatus) -> int | None:
    """The number of days for which other nodes still accept this node's certificate; None without TLS."""
    ends_ms = server.certificate_expires_at_ms
    return None if ends_ms is None else (ends_ms - server.turn.unix_ms) // _DAY_MS


def clock_skew_ms(server: ServerStatus) -> int:
    """By how much this node's clock is ahead of a majority's clocks; 0 if these are not known."""
    unix_ms = server.turn.unix_ms
    agreed_ms = server.log_clock.peer_clocks.clamp_to_majority(unix_ms)
    return 0 if agreed_ms is None else unix_ms - agreed_ms


def memory_remedy(*, derives: bool) -> str:
    """The remedy when the data reaches `maxmemory`; `derives`: the limit follows from the machine's memory."""
    more = "give all nodes more memory" if derives else "raise the limit with CONFIG SET maxmemory"
    return f"delete keys, or {more}"


def is_memory_full(server: ServerStatus) -> bool:
    """Whether the data takes all that `maxmemory` allows, so that writes are refused."""
    return 0 < server.runtime_config.memory_max_bytes <= server.machine.memory_bytes


def spare_voter_count(server: ServerStatus) -> int | None:
    """How many of the voters that this node reaches may fail without stopping writes; negative: writes have stopped.

    None for a node that has always been alone, because its operator wants a single node.
    """
    consensus = server.cluster_view
    if consensus is None or consensus.own_membership.is_blank:
        return None
    configuration, here = consensus.raft.configuration, consensus.identity.node_id
    if len(configuration.members) == 1 and not consensus.storage.log.had_peers:
        return None
    voters = configuration.voters
    up = [voter for voter in voters if voter == here or consensus.links.is_up(voter)]
    return len(up) - len(voters) // 2 - 1


class HealthLog:
    """Logs each warning once it has lasted for a while, and its end."""

    def __init__(self, turn: Turn, server: ServerStatus) -> None:
        self._turn = turn
        self._server = server
        self._next_check_at: Micros = 0
        self._next_log_at: dict[str, Micros] = {}  # the warnings, and when each is logged next

    def poll(self) -> None:
        """Compare the warnings with the last ones, if it is time for that. Call this often."""
        now = self._turn.now
        if now < self._next_check_at:
            return
        self._next_check_at = now + CHECK_INTERVAL_US
        found = health_warnings(self._server)
        for name in [name for name in self._next_log_at if name not in found]:
            if self._next_log_at.pop(name) > now:
                self._turn.info("over: " + name.replace("_", " "))
        for name, text in found.items():
            if name not in self._next_log_at:
                self._next_log_at[name] = (
                    now  # logged at the next look, if the problem still exists
                )
            elif now >= self._next_log_at[name]:
                self._next_log_at[name] = now + REPEAT_INTERVAL_US
                self._turn.warn(text)
