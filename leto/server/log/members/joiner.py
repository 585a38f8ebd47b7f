"""The procedure by which a blank node, one without a configuration, joins a cluster.

The node probes the client addresses in `-join`. It learns the cluster id from `INFO raft`, makes
that id durable, and then sends `JOIN`, just as an operator could. A node that is not the leader
redirects it. The leader dials the new node, and Raft does the rest. If all targets are blank,
`leto.server.log.members.bootstrap` decides which of them creates the cluster.

A node that has lost its disk finds that a member already has its name and address. With automatic
repair, it then sends RAFT REPLACE to take that member's place.

Invariants:
    1. JOIN is sent only after the cluster id is durable, because this node accepts links only from
       that cluster.
    2. JOIN is sent only while the disk has free space.
    3. A permanent rejection stops the node with the error message. Any other failure is retried and
       logged: a new reason immediately, and a repeated one at growing intervals.
    4. While a restored cluster lacks some shards, a new node joins only the shard of its first
       target. The other shards cannot know that it belongs to a missing one.
    5. A node with a restored backup joins only a cluster that has started with that backup.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import parse_address, parse_partial_address
from leto.server.host.host import EXIT_FAILED
from leto.server.host.randomness import with_jitter
from leto.server.host.secret import SECRET_REMEDY
from leto.server.host.tasks import Task, start_task, wait_for
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.errors import NOTHING_TO_REPLACE, name_taken_error
from leto.server.log.members.bootstrap import Bootstrap
from leto.server.log.members.probe import (
    RESPONSE_TIMEOUT_US,
    Probe,
    ProbeResult,
    parse_probe_result,
)
from leto.server.settings import CLIENT_PORT, DataOrigin, InitialData
from leto.wire import NO_CLUSTER, ClusterId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leto.raft.events import Event
    from leto.raft.status import Status
    from leto.raft.types import Micros, NodeId
    from leto.server.host.host import Host
    from leto.server.host.identity import NodeIdentity
    from leto.wal import WriteAheadLog

_LOG_INTERVAL_MIN_US: Final = 5_000_000  # the initial delay before a reason is logged again
_WARNING_DELAY_US: Final = 10_000_000
_LOG_INTERVAL_MAX_US: Final = 300_000_000

_CONFLICT_STOP_DELAY_US: Final = 5_000_000  # so that the other nodes see the conflict too
_EXCLUSION_TTL_US: Final = 60_000_000  # how long RAFT FOUND WITHOUT stays in effect
_REPLY_TIMEOUT_US: Final = 3_500_000
_BOOTSTRAP_UNDECIDED: Final = ErrorReply(
    "UNKNOWN the cluster is not bootstrapped yet: `leto status` shows which node is missing"
)
_SUPERSEDED_BY_NEWER_COMMAND: Final = ErrorReply(
    "ERR this RAFT FOUND was superseded by a later one"
)

_TRANSIENT_ERROR_PREFIXES: Final = ("LOADING", "CLUSTERDOWN", "UNKNOWN", "BUSY", "ERR cannot reach")
"""The prefixes of errors after which a retry may succeed."""


class Joiner:
    """The task that probes the targets in rounds until this node has become a member."""

    def __init__(
        self,
        host: Host,
        identity: NodeIdentity,
        log: WriteAheadLog,
        status: Status,
        emit_event: Callable[[Event], None],
        *,
        is_replacement: bool,
    ) -> None:
        """Set up the retry and logging state, and start probing the first target.

        `is_replacement` means that a leader has already admitted this node in place of a damaged
        one. It then keeps its cluster id, and never takes part in a bootstrap.
        """
        self._is_replacement = is_replacement
        self._host = host
        self._turn = host.turn
        self._limits = host.settings.limits
        self._identity = identity
        self._log = log
        self._status = status
        self._targets = host.settings.join_addresses
        self._target_index = 0  # the position in `_targets` within the current round
        self.bootstrap = Bootstrap(identity, status, emit_event, self._targets)
        self._backoff_us = self._limits.dial_backoff_min_us
        self._failure_reasons: dict[str, str] = {}  # why each target failed in the current round
        # A summary of the last round, for the operator.
        self.wait_reason = f"it is contacting {', '.join(self._targets)}"
        self._is_stopped = False
        self._bootstrap_callback: Callable[[Reply], None] | None = None  # replies to RAFT FOUND
        self._reply_timer = Timer(
            host.timers, lambda: self._reply_to_bootstrap_command(_BOOTSTRAP_UNDECIDED)
        )
        self._exclusion_timer = Timer(host.timers, self._clear_exclusions)
        self._last_conflict = ""
        self._conflict_timer = Timer(host.timers, self._stop_for_conflict)
        self._logged_reason = ""
        self._log_interval_us = _LOG_INTERVAL_MIN_US
        self._next_log_at: Micros = 0
        self._warn_after = self._turn.now + _WARNING_DELAY_US
        self._current_target = self._targets[0]  # may also be a leader that a target redirected to
        self._target_info = ProbeResult()  # the last reply to `INFO raft`
        self._first_other_target = ""  # the first target that is not this node, in this round
        self._timer = Timer(host.timers, self._probe_unless_admitted)
        self._probe_target()

    def finish(self) -> None:
        """Stop probing, because this node has become a member."""
        self._stop()
        self._turn.log_info("joined", cluster=f"{self._identity.cluster_id:016x}")
        self._reply_to_bootstrap_command(OK)

    def bootstrap_without(
        self, addresses: Iterable[str], on_reply: Callable[[Reply], None]
    ) -> None:
        """Handle RAFT FOUND WITHOUT: allow the cluster to be created without these dead targets.

        The reply is sent when this node has joined, or after a timeout. The exclusion expires after
        `_EXCLUSION_TTL_US`. If no probe is running, the next one starts immediately.
        """
        excluded = tuple(
            [str(parse_partial_address(text, CLIENT_PORT) or text) for text in addresses]
        )
        rejection = self.bootstrap.check_exclusion(excluded)
        if rejection is not None:
            on_reply(ErrorReply(f"ERR {rejection}; nothing was changed"))
            return
        self._reply_to_bootstrap_command(_SUPERSEDED_BY_NEWER_COMMAND)
        self._bootstrap_callback = on_reply
        self.bootstrap.excluded_targets = excluded
        self._turn.log_error(
            "RAFT FOUND: bootstrapping without some nodes", without=",".join(excluded)
        )
        self._reply_timer.set_in(_REPLY_TIMEOUT_US)
        self._exclusion_timer.set_in(_EXCLUSION_TTL_US)
        self._backoff_us = self._limits.dial_backoff_min_us
        if self._timer.deadline is not None:
            self._timer.set_in(0)

    # --- helpers -----------------------------------------------------------------

    def _reply_to_bootstrap_command(self, reply: Reply) -> None:
        """Send `reply` to the pending RAFT FOUND command, if there is one.

        With RAFT FOUND WITHOUT, an operator lets the cluster be created without some dead targets.
        """
        callback, self._bootstrap_callback = self._bootstrap_callback, None
        if callback is not None:
            callback(reply)

    def _clear_exclusions(self) -> None:
        """Forget the targets that the operator has declared dead."""
        self.bootstrap.excluded_targets = ()

    def _probe_unless_admitted(self) -> None:
        """Probe the current target, unless a leader is sending this node a snapshot.

        The handshake of another JOIN would replace the link, and the transfer would lose a chunk.
        """
        leader_seen_at = self._status.leader_seen_at
        if (
            self._status.snapshot_arriving is not None
            and leader_seen_at is not None
            and self._turn.now - leader_seen_at < RESPONSE_TIMEOUT_US
        ):
            self.wait_reason = "it is receiving a snapshot from its leader"
            self._timer.set_in(RESPONSE_TIMEOUT_US)
        else:
            self._probe_target()

    def _probe_target(self) -> None:
        """Connect to the current target and send `INFO raft`."""
        self._probe = Probe(self._host, self._current_target)
        start_task(self._handle_replies(self._probe))

    def _handle_replies(self, probe: Probe) -> Task[None]:
        while not probe.is_closed:
            reply = yield from probe.next_reply()
            if isinstance(reply, str):
                self._try_next_target(reply)
            else:
                yield from self._on_response(reply)

    def _on_response(self, reply: Reply) -> Task[None]:
        """Handle the current target's reply to `INFO raft` or to `JOIN`.

        A target that responds is alive, so an operator's declaration that it is dead (an exclusion)
        is cancelled. `result` is None unless the reply is to `INFO raft`.
        """
        result = parse_probe_result(reply)
        self.bootstrap.record_response(self._current_target)
        if self._current_target in self.bootstrap.excluded_targets:
            self._clear_exclusions()
            self._reply_to_bootstrap_command(
                ErrorReply(f"ERR {self._current_target} is running; nothing was changed")
            )
        if result is not None:
            self._target_info = result
            self._identity.learn_host(self._probe.local_address)
            yield from self._handle_probe_result(result)
        elif isinstance(reply, ErrorReply):
            self._on_error_reply(reply)
        else:  # JOIN or RAFT REPLACE returned OK, so the leader will send its configuration
            self._probe.close()
            self._timer.set_in(RESPONSE_TIMEOUT_US)

    def _try_next_target(self, reason: str) -> None:
        """Record why this attempt failed, and move to the next target or end the round."""
        self._probe.close()
        if reason:
            self._failure_reasons[self._current_target] = reason
            self._first_other_target = self._first_other_target or self._targets[self._target_index]
        self._target_index = (self._target_index + 1) % len(self._targets)
        self._current_target = self._targets[self._target_index]
        if self._target_index:
            self._timer.set_in(0)
        else:
            self._end_round()

    def _end_round(self) -> None:
        """Act on a finished round: bootstrap, vote for a founder, or retry with backoff.

        A node votes by durably adopting the founder's node id as its cluster id. The founder
        creates the cluster once all nodes have voted for it.
        """
        bootstrap, reasons = self.bootstrap, self._failure_reasons
        self._first_other_target = ""
        if bootstrap.targets_only_self:
            self._stop()
            self._host.stop(
                EXIT_FAILED,
                f"-join names only this node itself, {self._host.settings.join}: omit -join to"
                " bootstrap a new cluster, or give the address of a node in an existing cluster",
            )
            return
        if conflict := bootstrap.data_conflict:
            self._last_conflict = conflict
            self._conflict_timer.set_if_earlier(self._turn.now + _CONFLICT_STOP_DELAY_US)
        elif not bootstrap.missing_targets:
            self._conflict_timer.set(None)
        if bootstrap.may_bootstrap:
            self._turn.log_info(
                "bootstrapping a new cluster", cluster=f"{self._identity.cluster_id:016x}"
            )
            bootstrap.bootstrap()
            return
        vote = bootstrap.next_founder_vote
        if vote is not None:
            self._warn_if_data_is_ignored(bootstrap.initial_data_of(vote))
            self._backoff_us = self._limits.dial_backoff_min_us
            self._persist_cluster_id(vote, self._begin_round)
            return
        self.wait_reason = conflict or self._describe_missing()
        self._log_failure(conflict or "; ".join(dict.fromkeys(reasons.values())))
        self._timer.set_in(with_jitter(self._host.rng, self._backoff_us))
        self._backoff_us = min(self._backoff_us * 2, self._limits.dial_backoff_max_us)
        reasons.clear()
        bootstrap.begin_round()

    def _stop_for_conflict(self) -> None:
        self._stop()
        self._host.stop(EXIT_FAILED, self._last_conflict)

    def _data_that_differs(self, other: InitialData | None) -> InitialData | None:
        """Return what this node has imported or restored, unless `other` is the same."""
        own = self._host.settings.initial_data
        if own is None or not own.digest or (other is not None and other.digest == own.digest):
            return None
        return own

    def _warn_if_data_is_ignored(self, clusters_data: InitialData | None) -> None:
        if (own := self._data_that_differs(clusters_data)) is not None:
            self._turn.log_warning(
                "the initial file is ignored, because the cluster has its data from another node",
                file=own.source,
            )

    def _describe_missing(self) -> str:
        """Return a message that names the targets this node waits for, and what to do about it."""
        default_reason = "its leader has not admitted this node yet"
        missing = [
            f"{target} ({self._failure_reasons.get(target, default_reason)})"
            for target in self.bootstrap.missing_targets
        ]
        if not missing:
            return "the nodes are deciding which of them bootstraps the cluster"
        return ": ".join(filter(None, (f"it is waiting for {', '.join(missing)}", self._remedy)))

    @property
    def _remedy(self) -> str:
        """A hint for the operator about excluding dead targets; empty if that is not possible."""
        dead = " ".join(self.bootstrap.excludable_targets)
        return dead and (
            f"start {dead}, which may hold the data. Only if the cluster is new and {dead} will never"
            f" start, send RAFT FOUND WITHOUT {dead}"
        )

    def _begin_round(self) -> None:
        """Clear the results of the last round, and start a new one immediately."""
        self._failure_reasons.clear()
        self.bootstrap.begin_round()
        self._timer.set_in(0)

    def _log_failure(self, reason: str) -> None:
        """Log why joining has failed. A repeated reason is logged with exponential backoff."""
        is_new_reason = reason != self._logged_reason
        if not is_new_reason and self._turn.now < self._next_log_at:
            return
        interval_us = (
            _LOG_INTERVAL_MIN_US
            if is_new_reason
            else min(self._log_interval_us * 2, _LOG_INTERVAL_MAX_US)
        )
        self._logged_reason, self._log_interval_us = reason, interval_us
        self._next_log_at = self._turn.now + interval_us
        target = ",".join(self._failure_reasons)
        # The first attempts always fail when all nodes start together, so do not warn yet.
        is_early = self._turn.now < self._warn_after
        log = self._turn.log_info if is_early else self._turn.log_warning
        remedy = {"remedy": self._remedy} if self._remedy else {}
        log("cannot join yet, trying again", target=target, reason=reason, **remedy)

    def _handle_probe_result(self, result: ProbeResult) -> Task[None]:
        """Send JOIN if the probed node belongs to a cluster; otherwise move to the next target.

        A blank target takes part in choosing a founder, unless it is the only target and is another
        node. Before JOIN is sent, this node must have stored the target's cluster id durably.
        """
        is_self = result.node_id == self._identity.node_id
        if self._is_replacement and result.is_blank:
            self._try_next_target("" if is_self else "it has not joined a cluster yet")
        elif self._is_replacement:
            self._send_join()  # another shard redirects it, and another cluster cannot admit it
        elif result.is_blank and self._current_target not in self._targets:
            # A redirect has led to this blank node, which may even be this node itself, if it was
            # the leader before it lost its data.
            self._try_next_target("the node that it reports as the leader has no data")
        elif result.is_blank and (len(self._targets) > 1 or is_self):
            self._handle_blank_node(result, is_self=is_self)
        elif result.cluster_id == NO_CLUSTER:
            self._try_next_target("it has not joined a cluster yet")
        elif self._may_belong_to_missing_shard(result):
            self._try_next_target(
                "its cluster lacks a shard, to which this node may belong; to join this shard now,"
                " list one of its nodes first in -join"
            )
        elif result.cluster_id == self._identity.cluster_id:
            self._send_join()
        elif (
            own := self._data_that_differs(result.initial_data)
        ) is not None and own.origin is DataOrigin.RESTORED:
            self._try_next_target(
                "it belongs to a cluster whose data would replace the backup that was restored on"
                " this node: stop that cluster and move its directories away, or delete this node's"
            )
        else:
            self._warn_if_data_is_ignored(result.initial_data)
            yield from wait_for(
                lambda resume: self._persist_cluster_id(result.cluster_id, lambda: resume(None))
            )
            if self._probe.is_closed:
                self._try_next_target(self._probe.failure)
            else:
                self._send_join()

    def _may_belong_to_missing_shard(self, result: ProbeResult) -> bool:
        """Return whether this node must not join the probed node's shard yet (invariant 4)."""
        own_addresses = [member.client_address for member in result.members]
        return (
            (result.has_missing_shards or result.is_held)
            and self._first_other_target not in {"", *own_addresses}
            and result.member_named(self._identity.settings.name) is None
        )

    def _handle_blank_node(self, result: ProbeResult, *, is_self: bool) -> None:
        """Record a blank target for the bootstrap decision, and move to the next target.

        `is_self` means that the target is this node itself.
        """
        if result.node_id is None:
            self._try_next_target("it is still starting")
            return
        self.bootstrap.record_blank(self._current_target, result)
        self._try_next_target("" if is_self else "it has not joined a cluster yet")

    def _persist_cluster_id(self, cluster_id: ClusterId, on_durable: Callable[[], None]) -> None:
        """Make the cluster id durable, then call `on_durable` unless joining has ended by then.

        `steps` store the id, and make the log durable up to `end_offset`.
        """
        steps = self._log.operations_for_cluster(cluster_id)
        end_offset = self._log.end

        def on_written(_data: tuple[bytes, ...]) -> None:
            self._log.synced(end_offset)
            self._identity.cluster_id = cluster_id
            if not self._is_stopped:
                on_durable()

        self._host.disk_queue.submit(steps, on_written)

    def _send_join(self) -> None:
        """Send JOIN to the current target, unless this node's disk is full."""
        if not self._host.disk_space.has_space:
            # A member with a full disk would never catch up, and the operator would not see why.
            self._try_next_target("the disk is full: free some space, or lower -diskreserve")
        else:
            address = str(self._identity.peer_address)
            self._turn.log_info("asking to join", target=self._current_target, address=address)
            self._probe.send_request(
                b"JOIN", address.encode(), self._identity.settings.name.encode()
            )

    def _on_error_reply(self, error: ErrorReply) -> None:
        """Follow a redirect, retry after a transient error, or exit after a permanent one."""
        message, leader = error.message, errors.parse_leader_address(error)
        if (
            leader is not None
            and parse_address(leader) is not None
            and leader != self._current_target
        ):
            self._probe.close()
            self._current_target = leader
            self._timer.set_in(0)
        elif message.startswith("NOAUTH"):
            self._try_next_target(f"it asks for a password: {SECRET_REMEDY}")
        elif (
            leader is not None
            or message.startswith(_TRANSIENT_ERROR_PREFIXES)
            or error == NOTHING_TO_REPLACE  # somebody has just removed the old member
        ):
            self._try_next_target(message)
        elif (old_id := self._find_member_to_replace(error)) is not None:
            self._send_replace(old_id)
        elif "unknown subcommand 'REPLACE'" in message:
            name = self._identity.settings.name
            self._try_next_target(
                f"its release is too old to replace {name}: upgrade it, or send LEAVE {name}"
            )
        elif error == errors.TLS_REQUIRED:
            self._stop()
            remedy = "start this node with -tls-cert, -tls-key and -tls-ca too"
            self._host.stop(EXIT_FAILED, f"{self._current_target} uses TLS: {remedy}")
        else:
            self._stop()
            self._host.stop(EXIT_FAILED, f"{self._current_target} refused the JOIN: {message}")

    def _find_member_to_replace(self, error: ErrorReply) -> NodeId | None:
        """Return the member whose place this node may take, if that is why JOIN was rejected."""
        settings = self._identity.settings
        member = self._target_info.member_named(settings.name)
        if (
            settings.repairs
            and error == name_taken_error(settings.name)
            and member is not None
            and member.peer_address == str(self._identity.peer_address)
        ):
            return member.node_id
        return None

    def _send_replace(self, old_id: NodeId) -> None:
        """Ask the leader to replace the member that had this node's name and address."""
        new_id = self._identity.node_id
        self._turn.log_warning(
            "repair: this node has lost data, and asks to rejoin under a new id",
            reason="its data directory is empty",
            old=f"{old_id:016x}",
            new=f"{new_id:016x}",
        )
        self._probe.send_request(b"RAFT", b"REPLACE", b"%016x" % old_id, b"%016x" % new_id)

    def _stop(self) -> None:
        """Stop probing: cancel the retry timer, and close the current connection."""
        self._is_stopped = True
        self._timer.set(None)
        self._conflict_timer.set(None)
        self._probe.close()
