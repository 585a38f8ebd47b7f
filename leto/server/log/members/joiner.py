"""How a blank node joins a cluster.

Responsible for the questions to the client ports that `-join` names. `INFO raft` tells the cluster's id, which this node
makes durable. Then it sends `JOIN`, as an operator could. If the node there does not lead, its answer names the
leader. The leader dials this node, and the rest is Raft. If all nodes are blank, `leto.server.log.members.bootstrap`
decides which of them founds the cluster, and when.

Invariants:
    1. JOIN is sent only when the cluster's id is durable here: this node accepts links from that cluster alone.
    2. JOIN is sent only while the disk has room for what a member must hold.
    3. A final refusal ends the node, with its text. After any other answer the node tries again, and logs the reason: a new
       one at once, a repeated one at growing intervals.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import parse_address, parse_partial_address
from leto.server.host.host import EXIT_FAILED
from leto.server.host.randomness import with_jitter
from leto.server.host.secret import SECRET_REMEDY
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.members.bootstrap import Bootstrap
from leto.server.log.members.probe import (
    RESPONSE_TIMEOUT_US,
    Probe,
    ProbeResult,
    parse_probe_result,
)
from leto.server.settings import CLIENT_PORT
from leto.wire import NO_CLUSTER, ClusterId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leto.raft.events import Event
    from leto.raft.status import Status
    from leto.raft.types import Micros
    from leto.server.host.host import Host
    from leto.server.host.identity import NodeIdentity
    from leto.wal import WriteAheadLog

_LOG_INTERVAL_MIN_US: Final = 5_000_000  # before a repeated reason is logged again
_WARNING_DELAY_US: Final = 10_000_000
_LOG_INTERVAL_MAX_US: Final = 300_000_000

_EXCLUSION_TTL_US: Final = 60_000_000  # how long RAFT FOUND counts
_REPLY_TIMEOUT_US: Final = 3_500_000
_BOOTSTRAP_UNDECIDED: Final = ErrorReply(
    "UNKNOWN the nodes have not founded the cluster yet: `leto status` says for which node they wait"
)
_REPLACED: Final = ErrorReply("ERR another RAFT FOUND has taken the place of this one")

_TRANSIENT_ERROR_PREFIXES: Final = ("LOADING", "CLUSTERDOWN", "UNKNOWN", "BUSY", "ERR cannot reach")
"""The beginnings of errors after which another attempt may succeed."""


class Joiner:
    """Sends one inquiry after another until this node is a member."""

    def __init__(
        self,
        host: Host,
        identity: NodeIdentity,
        log: WriteAheadLog,
        status: Status,
        tell: Callable[[Event], None],
    ) -> None:
        self._host = host
        self._turn = host.turn
        self._limits = host.settings.limits
        self._identity = identity
        self._log = log
        self._targets = host.settings.join_addresses
        self._target_index = 0  # the targets that were asked in this round
        self.bootstrap = Bootstrap(identity, status, tell, self._targets)
        self._backoff_us = self._limits.dial_backoff_min_us
        self._failure_reasons: dict[
            str, str
        ] = {}  # why this node could not join in this round, by target
        # What the last round has shown, for operators.
        self.wait_reason = f"it asks {', '.join(self._targets)}"
        self._is_stopped = False
        self._bootstrap_callback: Callable[[Reply], None] | None = None  # answers RAFT FOUND
        self._reply_timer = Timer(
            host.timers, lambda: self._reply_to_bootstrap_command(_BOOTSTRAP_UNDECIDED)
        )
        self._exclusion_timer = Timer(host.timers, self._clear_exclusions)
        self._logged_reason = ""
        self._log_interval_us = _LOG_INTERVAL_MIN_US
        self._next_log_at: Micros = 0
        self._warn_after = self._turn.now + _WARNING_DELAY_US
        self._current_target = self._targets[0]  # or a leader that a target has named
        self._timer = Timer(host.timers, self._probe_target)
        self._probe_target()

    def finish(self) -> None:
        """This node is a member now."""
        self._stop()
        self._turn.info("joined", cluster=f"{self._identity.cluster_id:016x}")
        self._reply_to_bootstrap_command(OK)

    def bootstrap_without(self, named: Iterable[str], answer: Callable[[Reply], None]) -> None:
        """Let the cluster be founded without these nodes, this once, on an operator's order."""
        without = tuple([str(parse_partial_address(text, CLIENT_PORT) or text) for text in named])
        rejection = self.bootstrap.check_exclusion(without)
        if rejection is not None:
            answer(ErrorReply(f"ERR {rejection}; nothing was changed"))
            return
        self._reply_to_bootstrap_command(_REPLACED)
        self._bootstrap_callback = answer
        self.bootstrap.excluded_targets = without
        self._turn.error("RAFT FOUND: nodes are said to be dead", without=",".join(without))
        self._reply_timer.set_in(_REPLY_TIMEOUT_US)
        self._exclusion_timer.set_in(_EXCLUSION_TTL_US)
        self._backoff_us = self._limits.dial_backoff_min_us
        if self._probe.is_closed:
            self._timer.set_in(0)

    # --- inside ------------------------------------------------------------------

    def _reply_to_bootstrap_command(self, reply: Reply) -> None:
        """Answer RAFT FOUND, if it has no answer yet."""
        order, self._bootstrap_callback = self._bootstrap_callback, None
        if order is not None:
            order(reply)

    def _clear_exclusions(self) -> None:
        self.bootstrap.excluded_targets = ()

    def _probe_target(self) -> None:
        self._probe = Probe(
            self._host, self._current_target, self._on_response, self._try_next_target
        )

    def _on_response(self, reply: Reply) -> None:
        """A node has answered."""
        seen = parse_probe_result(reply)
        self.bootstrap.record_response(self._current_target)
        if self._current_target in self.bootstrap.excluded_targets:
            self._clear_exclusions()
            self._reply_to_bootstrap_command(
                ErrorReply(f"ERR {self._current_target} answers; nothing was changed")
            )
        if seen is not None:
            self._identity.learn_host(self._probe.local_address)
            self._handle_probe_result(seen)
        elif isinstance(reply, ErrorReply):
            self._on_error_reply(reply)
        else:  # OK: this node is in the leader's configuration, which the leader will send
            self._probe.close()
            self._timer.set_in(RESPONSE_TIMEOUT_US)

    def _try_next_target(self, reason: str) -> None:
        """This attempt is over: try the next target, and after the last one wait for a while."""
        self._probe.close()
        if reason:
            self._failure_reasons[self._current_target] = reason
        self._target_index = (self._target_index + 1) % len(self._targets)
        self._current_target = self._targets[self._target_index]
        if self._target_index:
            self._timer.set_in(0)
        else:
            self._end_round()

    def _end_round(self) -> None:
        founding, reasons = self.bootstrap, self._failure_reasons
        if founding.targets_only_self:
            self._stop()
            self._host.stop(
                EXIT_FAILED,
                f"-join names only this node itself, {self._host.settings.join}: leave -join out to"
                " begin a new cluster, or name a node of the cluster that this one is to join",
            )
            return
        if founding.may_bootstrap:
            self._turn.info("founding", cluster=f"{self._identity.cluster_id:016x}")
            founding.bootstrap()
            return
        support = founding.next_founder_vote
        if support is not None:
            self._backoff_us = self._limits.dial_backoff_min_us
            self._persist_cluster_id(support, self._begin_round)
            return
        self.wait_reason = self._describe_missing()
        self._log_failure("; ".join(dict.fromkeys(reasons.values())))
        self._timer.set_in(with_jitter(self._host.rng, self._backoff_us))
        self._backoff_us = min(self._backoff_us * 2, self._limits.dial_backoff_max_us)
        reasons.clear()
        founding.begin_round()

    def _describe_missing(self) -> str:
        """Name the nodes for which this one waits, and what the operator can do."""
        sent_on = "its leader has not admitted this node yet"
        missing = [
            f"{t} ({self._failure_reasons.get(t, sent_on)})" for t in self.bootstrap.missing_targets
        ]
        if not missing:
            return "the nodes agree which of them founds the cluster"
        return ": ".join(filter(None, (f"it waits for {', '.join(missing)}", self._remedy)))

    @property
    def _remedy(self) -> str:
        dead = " ".join(self.bootstrap.excludable_targets)
        return dead and (
            f"start {dead}, which may hold the data. Only if the cluster is new and {dead} will never"
            f" start, send RAFT FOUND WITHOUT {dead}"
        )

    def _begin_round(self) -> None:
        self._failure_reasons.clear()
        self.bootstrap.begin_round()
        self._timer.set_in(0)

    def _log_failure(self, reason: str) -> None:
        is_push = reason != self._logged_reason
        if not is_push and self._turn.now < self._next_log_at:
            return
        silence_us = (
            _LOG_INTERVAL_MIN_US
            if is_push
            else min(self._log_interval_us * 2, _LOG_INTERVAL_MAX_US)
        )
        self._logged_reason, self._log_interval_us = reason, silence_us
        self._next_log_at = self._turn.now + silence_us
        target = ",".join(self._failure_reasons)
        # When all nodes are started together, the first attempts always fail.
        is_early = self._turn.now < self._warn_after
        tell = self._turn.info if is_early else self._turn.warn
        remedy = {"remedy": self._remedy} if self._remedy else {}
        tell("cannot join yet, trying again", target=target, reason=reason, **remedy)

    def _handle_probe_result(self, seen: ProbeResult) -> None:
        is_here = seen.node_id == self._identity.node_id
        if seen.is_blank and self._current_target not in self._targets:
            self._try_next_target(
                "the leader that it names has no data"
            )  # perhaps this node had led before
        elif seen.is_blank and (len(self._targets) > 1 or is_here):
            self._handle_blank_node(seen, is_here=is_here)
        elif seen.cluster_id == NO_CLUSTER:
            self._try_next_target("it belongs to no cluster yet")
        elif seen.cluster_id == self._identity.cluster_id:
            self._send_join()
        else:
            inquiry = self._probe
            self._persist_cluster_id(
                seen.cluster_id, lambda: None if inquiry.is_closed else self._send_join()
            )

    def _handle_blank_node(self, seen: ProbeResult, *, is_here: bool) -> None:
        if seen.node_id is None:
            self._try_next_target("it is still starting")
            return
        self.bootstrap.record_blank(self._current_target, seen)
        self._try_next_target("" if is_here else "it belongs to no cluster yet")

    def _persist_cluster_id(self, cluster_id: ClusterId, then: Callable[[], None]) -> None:
        """Make the cluster's id durable; then continue, unless this node is a member by then."""
        steps = self._log.steps_for_cluster(cluster_id)
        end = self._log.end

        def kept(_data: tuple[bytes, ...]) -> None:
            self._log.synced(end)
            self._identity.cluster_id = cluster_id
            if not self._is_stopped:
                then()

        self._host.disk_queue.submit(steps, kept)

    def _send_join(self) -> None:
        if not self._host.disk_space.has_space:
            # A member whose disk is full never catches up, and the operator would not know why.
            self._try_next_target("the disk has no room: make some, or lower -diskreserve")
        else:
            address = str(self._identity.peer_address)
            self._turn.info("asking to join", target=self._current_target, address=address)
            self._probe.send_request(
                b"JOIN", address.encode(), self._identity.settings.name.encode()
            )

    def _on_error_reply(self, error: ErrorReply) -> None:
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
        elif leader is not None or message.startswith(_TRANSIENT_ERROR_PREFIXES):
            self._try_next_target(message)
        elif error == errors.TLS_REQUIRED:
            self._stop()
            remedy = "start this node with -tls-cert, -tls-key and -tls-ca too"
            self._host.stop(EXIT_FAILED, f"{self._current_target} uses TLS: {remedy}")
        else:
            self._stop()
            self._host.stop(EXIT_FAILED, f"{self._current_target} refused the JOIN: {message}")

    def _stop(self) -> None:
        self._is_stopped = True
        self._timer.set(None)
        self._probe.close()
