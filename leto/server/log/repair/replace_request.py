"""The request with which a damaged node asks its leader to replace it by a new member.

The node sends `INFO raft` and then `RAFT REPLACE` to the addresses in -join in turn, and follows
redirects. The leader agrees only while a majority is healthy without the old member, so the node
may have to wait for a long time.

If the node is no longer a member, there are two cases. A forced recovery has excluded it only
because it could not help, so it joins again. After LEAVE, it exits.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import parse_address
from leto.server.host.host import EXIT_NOT_A_MEMBER, Host
from leto.server.host.randomness import Backoff
from leto.server.host.tasks import Task, sleep
from leto.server.log import errors
from leto.server.log.members.probe import Probe, parse_probe_result
from leto.server.log.repair.state import RepairRecord, RepairState
from leto.server.node_info import NO_INFO, NodeInfo
from leto.wire import NO_CLUSTER, ClusterId

_REDIRECTS_MAX: Final = 3  # to another shard, and to its leader; redirects may form a circle


class _Answer(NamedTuple):
    """A node's state, and its last reply or the reason why there is none."""

    address: str
    info: NodeInfo
    reply: Reply | str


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
        self._has_seen_no_leader = False  # at a node that listed the old id as a member

    def run(self) -> Task[None]:
        """Ask the `-join` addresses in rounds, with a growing pause after each round."""
        host, record, limits = self._host, self._record, self._host.settings.limits
        host.turn.log_error(
            "repair: this node has lost data, and asks to rejoin under a new id",
            reason=record.reason,
            old=f"{record.old_id:016x}",
            new=f"{record.new_id:016x}",
        )
        self._state.wait_reason = f"it is contacting {', '.join(host.settings.join_addresses)}"
        failures = yield from self._ask_all_after(0)
        if failures is not None:
            self._on_waiting()
        backoff = Backoff(host.rng, limits.dial_backoff_min_us, limits.dial_backoff_max_us)
        while failures is not None:
            if failures != self._state.wait_reason:
                self._state.wait_reason = failures
                host.turn.log_warning("repair: not replaced yet, trying again", reason=failures)
            failures = yield from self._ask_all_after(backoff.next_delay_us())

    def _ask_all_after(self, delay_us: int) -> Task[str | None]:
        """Ask each address once. Return why all have failed, or None if the request has ended."""
        failures: dict[str, str] = {}
        for position, target in enumerate(self._host.settings.join_addresses):
            yield from sleep(self._host.timers, 0 if position else delay_us)
            answer = yield from self._ask_leader(target)
            if self._try_finish(answer):
                return None
            failures[answer.address] = self._describe_failure(answer)
        return "; ".join([f"{address}: {reason}" for address, reason in failures.items()])

    def _ask_leader(self, address: str) -> Task[_Answer]:
        """Ask the node at `address`, and follow its redirects."""
        answer = yield from self._ask(address)
        for _ in range(_REDIRECTS_MAX):
            reply = answer.reply
            leader = errors.parse_leader_address(reply) if isinstance(reply, ErrorReply) else None
            if not (leader and parse_address(leader)):
                break
            answer = yield from self._ask(leader)
        return answer

    def _ask(self, address: str) -> Task[_Answer]:
        """Send `INFO raft` to one node, and then RAFT REPLACE if it belongs to a cluster."""
        record, probe = self._record, Probe(self._host, address)
        reply = yield from probe.next_reply()
        info = parse_probe_result(reply)
        if info is not None and info.is_blank:
            reply = "it is not serving"
        elif info is not None:
            if info.member_with_id(record.old_id) is not None:
                self._has_seen_no_leader = not info.leader_name
            ids = b"%016x" % record.old_id, b"%016x" % record.new_id
            reply = yield from probe.call(b"RAFT", b"REPLACE", *ids)
        probe.close()
        return _Answer(address, info or NO_INFO, reply)

    def _is_own_cluster(self, info: NodeInfo) -> bool:
        return self._record.cluster_id in {NO_CLUSTER, info.cluster_id}

    def _try_finish(self, answer: _Answer) -> bool:
        """Continue the start or stop the node if the answer is final; return whether it is."""
        host, record, info = self._host, self._record, answer.info
        if answer.reply == OK:
            host.turn.log_info("repair: replaced, catching up", node=f"{record.new_id:016x}")
            self._on_replaced(info.cluster_id)
        elif answer.reply != errors.NOTHING_TO_REPLACE or not self._is_own_cluster(info):
            return False
        elif info.is_configuration_forced or self._has_seen_no_leader:
            host.turn.log_info("repair: excluded by a forced recovery, joining again")
            self._on_excluded(info.cluster_id)
        else:
            host.stop(
                EXIT_NOT_A_MEMBER,
                f"the data directory is damaged: {record.reason}, and this node is not a member of"
                " the cluster; to rejoin, move its data directory away and start"
                f" {host.settings.name} with {host.settings.wording.option('join')}",
            )
        return True

    def _describe_failure(self, answer: _Answer) -> str:
        reply = answer.reply
        if isinstance(reply, str):
            return reply
        if not isinstance(reply, ErrorReply):
            return "not a Leto node"
        if errors.is_login_required(reply):
            return f"it asks for a password: {self._host.settings.wording.secret_remedy}"
        return reply.message
