"""The request with which a damaged node asks its leader to replace it by a new member.

The node sends `INFO raft` and then `RAFT REPLACE` to the addresses in -join in turn, and follows
redirects. The leader agrees only while a majority is healthy without the old member, so the node
may have to wait for a long time.

If the node is no longer a member, there are two cases. A forced recovery has excluded it only
because it could not help, so it joins again. After LEAVE, it exits.
"""

from collections.abc import Callable
from typing import Final

from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import parse_address
from leto.server.host.host import EXIT_NOT_A_MEMBER, Host
from leto.server.host.randomness import with_jitter
from leto.server.host.secret import SECRET_REMEDY
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.errors import NOTHING_TO_REPLACE
from leto.server.log.members.probe import Probe, ProbeResult, parse_probe_result
from leto.server.log.repair.state import RepairRecord, RepairState
from leto.wire import NO_CLUSTER, ClusterId

_REDIRECTS_MAX: Final = 3  # to another shard, and to its leader; redirects may form a circle


class ReplaceRequest:
    """The task that repeats RAFT REPLACE until it has succeeded, or the node must stop.

    Args:
        on_replaced: Called with the cluster's id when the replacement is committed.
        on_excluded: Called with the cluster's id if a forced recovery has removed the old member.
        on_waiting: Called once, when no target could replace the node in the first round.
    """

    def __init__(
        self,
        host: Host,
        state: RepairState,
        record: RepairRecord,
        *,
        on_replaced: Callable[[ClusterId], None],
        on_excluded: Callable[[ClusterId], None],
        on_waiting: Callable[[], None],
    ) -> None:
        self._host = host
        self._state = state
        self._record = record
        self._on_replaced = on_replaced
        self._on_excluded = on_excluded
        self._on_waiting = on_waiting
        self._is_first_round = True
        self._has_seen_no_leader = False  # at a node that listed the old id as a member
        self._targets = host.settings.join_addresses
        self._target_index = 0
        self._redirect_count = 0
        self._target_info = ProbeResult()  # the current target's reply to `INFO raft`
        self._failure_by_target: dict[str, str] = {}  # in the current round
        self._backoff_us = host.settings.limits.dial_backoff_min_us
        self._timer = Timer(
            host.timers, lambda: self._probe_target(self._targets[self._target_index])
        )

    def send(self) -> None:
        """Log that this node has lost data, and start asking the `-join` addresses."""
        record = self._record
        self._host.turn.log_error(
            "repair: this node has lost data, and asks to rejoin under a new id",
            reason=record.reason,
            old=f"{record.old_id:016x}",
            new=f"{record.new_id:016x}",
        )
        self._state.wait_reason = f"it is contacting {', '.join(self._targets)}"
        self._timer.set_in(0)

    def _probe_target(self, address: str) -> None:
        """Connect to the client port at `address`, and send `INFO raft`."""
        self._probe = Probe(self._host, address, self._on_reply, self._try_next_target)

    def _on_reply(self, reply: Reply) -> None:
        """Handle a reply from the probed node: to `INFO raft` first, and then to RAFT REPLACE.

        A node that `is_blank` has not joined any cluster, so it is skipped.
        """
        record, target_info = self._record, parse_probe_result(reply)
        if target_info is not None and target_info.is_blank:
            self._try_next_target("it is not serving")
        elif target_info is not None:
            self._target_info = target_info
            if target_info.member_with_id(record.old_id) is not None:
                self._has_seen_no_leader = not target_info.leader_name
            self._probe.send_request(
                b"RAFT", b"REPLACE", b"%016x" % record.old_id, b"%016x" % record.new_id
            )
        elif reply == OK:
            self._probe.close()
            self._host.turn.log_info("repair: replaced, catching up", node=f"{record.new_id:016x}")
            self._on_replaced(self._target_info.cluster_id)
        elif isinstance(reply, ErrorReply):
            self._on_error(reply)
        else:
            self._try_next_target("not a Leto node")

    def _on_error(self, error: ErrorReply) -> None:
        """Follow a redirect, stop the node if the refusal is final, or try the next target."""
        leader, target_info = errors.parse_leader_address(error), self._target_info
        is_own_cluster = self._record.cluster_id in {NO_CLUSTER, target_info.cluster_id}
        is_recovered = target_info.is_configuration_forced or self._has_seen_no_leader
        damage = f"the data directory is damaged: {self._record.reason}"
        if leader and parse_address(leader) and self._redirect_count < _REDIRECTS_MAX:
            self._redirect_count += 1
            self._probe.close()
            self._probe_target(leader)
        elif error == NOTHING_TO_REPLACE and is_own_cluster and is_recovered:
            self._probe.close()
            self._host.turn.log_info("repair: excluded by a forced recovery, joining again")
            self._on_excluded(target_info.cluster_id)
        elif error == NOTHING_TO_REPLACE and is_own_cluster:
            self._host.stop(
                EXIT_NOT_A_MEMBER,
                f"{damage}, and this node is not a member of the cluster; to rejoin, move its data"
                f" directory away and start {self._host.settings.name} with -join",
            )
        elif "unknown subcommand" in error.message and target_info.is_leader and is_own_cluster:
            self._try_next_target("the leader's release is too old to repair a node: upgrade it")
        elif error.message.startswith("NOAUTH"):
            self._try_next_target(f"it asks for a password: {SECRET_REMEDY}")
        else:
            self._try_next_target(error.message)

    def _try_next_target(self, reason: str) -> None:
        """Record why this target has failed, and ask the next, with a pause after each round."""
        self._probe.close()
        self._failure_by_target[self._probe.address] = reason
        self._redirect_count, self._target_info = 0, ProbeResult()
        self._target_index = (self._target_index + 1) % len(self._targets)
        if self._target_index:
            self._timer.set_in(0)
            return
        if self._is_first_round:
            self._is_first_round = False
            self._on_waiting()
        failures = self._failure_by_target.items()
        wait_reason = "; ".join(f"{target}: {failure}" for target, failure in failures)
        self._failure_by_target = {}
        if wait_reason != self._state.wait_reason:
            self._state.wait_reason = wait_reason
            self._host.turn.log_warning(
                "repair: not replaced yet, trying again", reason=wait_reason
            )
        self._timer.set_in(with_jitter(self._host.rng, self._backoff_us))
        self._backoff_us = min(self._backoff_us * 2, self._host.settings.limits.dial_backoff_max_us)
