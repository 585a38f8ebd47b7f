"""Health warnings: problems that will soon affect clients, each with a remedy.
The *command level* is the version of the log entries' behaviour, which only rises. `Turn` (the
current iteration of the event loop) provides the clock and the logger.

The warnings are based on this node's view of itself and of the cluster. They appear in `leto
status`, on the node's web page, in INFO and in the server log. Problems that already affect
clients, such as a full disk, are logged where they are detected. The underlying values are also
exported as metrics, and `examples/monitoring` has alerts for them.
"""

from typing import TYPE_CHECKING, Final

from leto.levels import COMMAND_LEVEL
from leto.server.admin.status import ServerStatus
from leto.server.host.turn import Turn
from leto.server.log.cluster_view import ClusterView

if TYPE_CHECKING:
    from leto.raft.types import Micros

LAG_MAX: Final = 1_000  # log entries; about half a second in a busy cluster
DISK_FULL_WARNING_US: Final = 3 * 86_400_000_000
CERTIFICATE_WARNING_DAYS: Final = 21
CLOCK_SKEW_WARNING_MS: Final = 1_000  # well above the error that a delayed ping causes
MEMORY_WARNING_FRACTION: Final = 0.9

CHECK_INTERVAL_US: Final = 10_000_000
REPEAT_INTERVAL_US: Final = 3_600_000_000

_DAY_MS: Final = 86_400_000
_HOUR_US: Final = 3_600_000_000


def health_warnings(server: ServerStatus) -> dict[str, str]:
    """Return all current warnings, as a map from a short identifier to the text for operators."""
    return _node_warnings(server) | _cluster_warnings(server) | dict(server.extra_warnings())


def _node_warnings(server: ServerStatus) -> dict[str, str]:
    """Return the warnings about this node's disk, certificate, clock and memory, by identifier."""
    warnings: dict[str, str] = {}
    name = server.settings.name
    full_in_us = server.disk_space.time_until_full_us
    if full_in_us is not None and full_in_us < DISK_FULL_WARNING_US:
        warnings["disk_fills"] = (
            f"the disk of {name} will be full in {full_in_us // _HOUR_US} hours, if it keeps filling like this:"
            " delete keys or other files, or enlarge the disk"
        )
    days_left = certificate_days_left(server)
    if days_left is not None and days_left < CERTIFICATE_WARNING_DAYS:
        expiry_text = f"expires in {days_left} days" if days_left > 0 else "expires today"
        if days_left < 0:
            expiry_text = "has expired, and other nodes refuse it"
        warnings["certificate_ends"] = (
            f"the certificate of {name} {expiry_text}: create a new one with leto certs; the node will use it automatically"
        )
    skew_ms = clock_skew_ms(server)
    if abs(skew_ms) > CLOCK_SKEW_WARNING_MS:
        direction = "ahead of" if skew_ms > 0 else "behind"
        warnings["clock_off"] = (
            f"the clock of {name} is {abs(skew_ms) / 1000:.1f} s {direction} the majority: on that machine, run timedatectl set-ntp true"
        )
    data_bytes, data_max_bytes = server.machine.memory_bytes, server.runtime_config.memory_max_bytes
    usage = server.process_usage() if server.process_usage is not None else None
    if MEMORY_WARNING_FRACTION * data_max_bytes < data_bytes < data_max_bytes:
        warnings["memory_runs_out"] = (
            f"the data of {name} has reached {100 * data_bytes // data_max_bytes} % of -maxmemory, and at 100 %"
            f" the node refuses writes: {memory_remedy(is_limit_derived=server.runtime_config.derives_memory_max)}"
        )
    elif (
        usage is not None
        and usage.resident_bytes > MEMORY_WARNING_FRACTION * usage.memory_max_bytes > 0
    ):
        warnings["memory_runs_out"] = (
            f"{name} uses {100 * usage.resident_bytes // usage.memory_max_bytes} % of its memory limit:"
            " delete keys, or raise the limit"
        )
    return warnings


def _cluster_warnings(server: ServerStatus) -> dict[str, str]:
    """Return the warnings about the cluster, by identifier."""
    cluster_view = server.cluster_view
    if cluster_view is None:
        return {}
    return {
        **_upgrade_warning(server, cluster_view),
        **_divergence_warning(server),
        **_quorum_warning(server, cluster_view),
        **_join_warning(server, cluster_view),
        **_lag_warnings(cluster_view),
    }


def _upgrade_warning(server: ServerStatus, cluster_view: ClusterView) -> dict[str, str]:
    """Return a warning if all nodes run the new release, but RAFT UPGRADE has not been sent.

    `COMMAND_LEVEL` is the highest level of this release, and `members_below_level` lists the
    members that do not support it yet.
    """
    if not is_half_upgraded(server) or cluster_view.members_below_level(COMMAND_LEVEL):
        return {}
    return {
        "half_upgraded": (
            "all nodes run the new release, but the cluster still writes the log for the previous one:"
            " send RAFT UPGRADE to use all new features. After that, no node can go back"
        )
    }


def _divergence_warning(server: ServerStatus) -> dict[str, str]:
    """Return a warning if the last consistency check has found nodes with different data."""
    check_result = server.last_check_result
    if check_result is None or not check_result.diverged_nodes:
        return {}
    remedy = (
        "it copies the data of the others"
        if check_result.has_majority
        else "find out which one is wrong, remove it with LEAVE, and start it with an empty data directory"
    )
    return {"nodes_differ": f"{check_result}; {remedy}"}


def _quorum_warning(server: ServerStatus, cluster_view: ClusterView) -> dict[str, str]:
    """Return a warning if this node reaches no majority of the voters, or only a bare one."""
    warnings: dict[str, str] = {}
    spare_voters, name = spare_voter_count(server), server.settings.name
    raft, links, own_id = cluster_view.raft, cluster_view.links, cluster_view.identity.node_id
    other_voters = [m for m in raft.configuration.members if m.is_voter and m.node_id != own_id]
    unreachable_names = [member.name for member in other_voters if not links.is_up(member.node_id)]
    if spare_voters is not None and spare_voters < 0:
        warnings["no_majority"] = (
            f"{name} reaches too few nodes for writes: start {' and '.join(unreachable_names)}. Only if the disks of a"
            f" majority are lost for good: RAFT RECOVER LOST {' '.join(unreachable_names)}"
        )
    elif spare_voters == 0 and not other_voters:
        warnings["survives_no_loss"] = (
            f"{name} is the only node that has the data, so its loss would be final: start new nodes"
            f" with -join {cluster_view.identity.client_address}"
        )
    elif spare_voters == 0:
        remedy = (
            f"start {' and '.join(unreachable_names)}; to replace a node that has lost its disk, first send LEAVE {unreachable_names[0]}"
            if unreachable_names
            else "add a node to the cluster"
        )
        warnings["survives_no_loss"] = f"the loss of one more node stops all writes: {remedy}"
    return warnings


def _join_warning(server: ServerStatus, cluster_view: ClusterView) -> dict[str, str]:
    """Return a warning if this node has peers, but would start a new cluster after a disk loss."""
    members, own_id = cluster_view.raft.configuration.members, cluster_view.identity.node_id
    peers = [member.node_id for member in members if member.node_id != own_id]
    if not peers or server.settings.join is not None or server.store is None:
        return {}
    addresses = [cluster_view.links.client_addresses.public_address(node_id) for node_id in peers]
    join_addresses = ",".join(filter(None, (str(cluster_view.identity.client_address), *addresses)))
    return {
        "has_no_join": (
            f"{server.settings.name} runs without -join: if it loses its disk, it will start a new, empty cluster."
            f" Write -join {join_addresses} into its settings; the next start will use it"
        )
    }


def _lag_warnings(cluster_view: ClusterView) -> dict[str, str]:
    """Return a warning for each reachable follower that is far behind this leader."""
    warnings: dict[str, str] = {}
    raft, links = cluster_view.raft, cluster_view.links
    for follower in raft.followers:
        member = raft.configuration.member(follower.node_id)
        lag = raft.commit_index - follower.match_index
        if member is not None and lag > LAG_MAX and links.is_up(follower.node_id):
            warnings[f"behind_{member.name}"] = (
                f"{member.name} is {lag} log entries behind: stop no other node until it has caught up."
                " If the number grows, check its disk and network"
            )
    return warnings


def is_half_upgraded(server: ServerStatus) -> bool:
    """Return whether the log still uses an older release's features, and awaits RAFT UPGRADE.

    `COMMAND_LEVEL` is the highest level of this release. No RAFT UPGRADE is needed if nothing was
    ever written to the log (`stamp_ms`, the time of the last entry, is 0), if the state machine has
    no levels, or if it raises its level automatically.
    """
    machine = server.machine
    has_old_level = machine.stamp_ms > 0 and machine.command_level < COMMAND_LEVEL
    return has_old_level and machine.supports_levels and not machine.upgrades_itself


def certificate_days_left(server: ServerStatus) -> int | None:
    """Return the number of days until this node's certificate expires, or None without TLS."""
    expires_at_ms = server.certificate_expires_at_ms
    return None if expires_at_ms is None else (expires_at_ms - server.turn.unix_ms) // _DAY_MS


def clock_skew_ms(server: ServerStatus) -> int:
    """Return how far this node's clock is ahead of the majority's clocks, or 0 if unknown."""
    unix_ms = server.turn.unix_ms
    majority_ms = server.log_clock.peer_clocks.clamp_to_majority(unix_ms)
    return 0 if majority_ms is None else unix_ms - majority_ms


def memory_remedy(*, is_limit_derived: bool) -> str:
    """Return the advice for an operator whose data has reached `maxmemory`.

    `is_limit_derived` is true if the limit follows the machine's memory, and was not set by the
    operator.
    """
    alternative = (
        "give all nodes more memory"
        if is_limit_derived
        else "raise the limit with CONFIG SET maxmemory"
    )
    return f"delete keys, or {alternative}"


def is_memory_full(server: ServerStatus) -> bool:
    """Return whether the data has reached `maxmemory`, so that no data can be added."""
    return 0 < server.runtime_config.memory_max_bytes <= server.machine.memory_bytes


def spare_voter_count(server: ServerStatus) -> int | None:
    """Return how many more reachable voters can fail before the quorum is lost.

    The result is negative if the quorum is already lost. It is None before the node has joined a
    cluster (`is_blank`), and for a node that has never had peers, whose operator wants a single
    node.
    """
    cluster_view = server.cluster_view
    if cluster_view is None or cluster_view.own_membership.is_blank:
        return None
    configuration, own_id = cluster_view.raft.configuration, cluster_view.identity.node_id
    if len(configuration.members) == 1 and not cluster_view.storage.log.had_peers:
        return None
    voters = configuration.voters
    reachable = [voter for voter in voters if voter == own_id or cluster_view.links.is_up(voter)]
    return len(reachable) - len(voters) // 2 - 1


class HealthLog:
    """A logger that reports each lasting health warning, repeats it hourly, and logs its end."""

    def __init__(self, turn: Turn, server: ServerStatus) -> None:
        self._turn = turn
        self._server = server
        self._next_check_at: Micros = 0
        self._next_log_at: dict[str, Micros] = {}  # when to log each active warning next

    def poll(self) -> None:
        """Check the warnings, at most once per `CHECK_INTERVAL_US`, and log those that are due.

        A warning is first logged when two consecutive checks find it. When it disappears, an "over"
        line is logged, but only if the warning itself was logged: its next log time is then in the
        future.
        """
        now = self._turn.now
        if now < self._next_check_at:
            return
        self._next_check_at = now + CHECK_INTERVAL_US
        warnings = health_warnings(self._server)
        for name in [name for name in self._next_log_at if name not in warnings]:
            if self._next_log_at.pop(name) > now:
                self._turn.log_info("over: " + name.replace("_", " "))
        for name, text in warnings.items():
            if name not in self._next_log_at:
                self._next_log_at[name] = now  # log it at the next check, if the problem persists
            elif now >= self._next_log_at[name]:
                self._next_log_at[name] = now + REPEAT_INTERVAL_US
                self._turn.log_warning(text)
