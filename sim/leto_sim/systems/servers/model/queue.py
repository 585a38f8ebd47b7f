"""A checker for two Redis lists that simulated clients use as a job queue with priorities.

The reference model does not predict these replies, because a server may try a pop many times, and
undo it. The log only tells which entry has last taken each job.

Invariants:
    1. No element is delivered twice, and none whose push was rejected.
    2. An element is lost only together with the reply to a pop. If its client has hung up, or
       has got UNKNOWN, it is pushed back, unless a fault has hit that very pop.
    3. A pop of both lists takes no ordinary job while an urgent one is certainly waiting.
"""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.kv.errors import script_limit_exceeded
from leto.kv.storage.databases import ENTRY_FULL_REASON
from leto.raft.config import MIB
from leto.raft.types import Index, Micros
from leto.resp import NULL_ARRAY, RESP2, ErrorReply, Reply, decode_reply, encode_reply
from leto_sim.systems.servers.checks.reply_checker import RequestOutcome
from leto_sim.systems.servers.clients.redis_client import flatten_reply
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.model.client import REPLY_MATCHES_REFERENCE, outcome_of
from leto_sim.systems.servers.model.connection import ClientCall, Connection, words
from leto_sim.systems.servers.model.logs import LoggedRequest, LogReplay, ShardLogs
from leto_sim.systems.servers.observer import ServerIncarnation
from leto_sim.world.exemptions import Exemption
from leto_sim.world.result import PropertyViolated

POPPED_ONCE: Final = "no queued job is lost or delivered twice"
POPPED_BY_PRIORITY: Final = "a blocking pop takes from the first of its keys that has an element"

KEY: Final = b"{a}queue"
URGENT_KEY: Final = b"{a}urgent"
_POPS: Final = ("BLPOP {key} {s}", "BRPOP {urgent} {key} {s}", "BLMPOP {s} 2 {urgent} {key} LEFT")
_PREFIX: Final = b"job-"
_ENTRY_FULL: Final = script_limit_exceeded(ENTRY_FULL_REASON)
# A script that pushes a job, and then returns an error of its own that looks like a rejection.
_FAILING_PUSH: Final = b"redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.error_reply(ARGV[2])"
_MISLEADING_CODES: Final = (b"LOADING", b"MOVED 1", b"CLUSTERDOWN")


@attrs.define(eq=False)
class _Pop:
    """A blocking pop whose outcome is not known."""

    connection: Connection
    names_urgent_key: bool
    created_at: Micros
    is_cut_off_by_recovery: bool = False


@attrs.frozen
class _Removal:
    """The log entry that has taken a job from its list, and the time of its commit."""

    log: LogReplay
    index: Index
    committed_at: Micros


class JobQueue:
    """The record of what was pushed and popped."""

    def __init__(self, system: KeyValueSystem) -> None:
        self._system = system
        self._unresolved_pops: list[_Pop] = []
        self._pushes: dict[bytes, RequestOutcome] = {}
        self._answered_at: dict[bytes, Index] = {}  # the last applied entry at each push's reply
        self._removals: dict[bytes, _Removal] = {}  # of the jobs that were not put back since
        self._transmitted: set[bytes] = set()  # the jobs that a server has sent in a reply
        self._received = Counter[bytes]()  # how often clients have received each job
        self._urgent_jobs: set[bytes] = set()  # those whose push was acknowledged
        self._excused_jobs: set[bytes] = set()  # lost, and already counted as exemptions
        self._priority_violation = ""  # the first one

    @property
    def has_unresolved_pops(self) -> bool:
        return bool(self._unresolved_pops)

    # --- Requests ---

    def create_failing_push(self, rng: Random) -> ClientCall:
        """Return a call whose script pushes a job, and then replies with a misleading error.

        The error looks like a server's rejection, but the push has taken effect and must not be
        repeated.
        """
        push = self.create_push()
        job = push.requests[0][-1]
        error = b"%b %b" % (rng.choice(_MISLEADING_CODES), job)

        def on_replies(replies: Sequence[Reply]) -> None:
            """Record the push as acknowledged if the reply is the script's own error."""
            push.on_replies([1] if replies[0] == ErrorReply(error.decode()) else replies)
            if replies[0] == _ENTRY_FULL and self._system.scenario.limits.write_bytes_max < MIB:
                self._pushes[job] = RequestOutcome.REJECTED

        return ClientCall([(b"EVAL", _FAILING_PUSH, b"1", KEY, job, error)], on_replies)

    def create_push(self, *, is_urgent: bool = False) -> ClientCall:
        """Return a call that pushes a unique job and records the outcome. The caller sends it."""
        job = b"%b%d" % (_PREFIX, len(self._pushes))
        self._pushes[job] = RequestOutcome.OPEN

        def on_replies(replies: Sequence[Reply]) -> None:
            """Record whether the push was acknowledged or rejected, or has an unknown outcome."""
            self._pushes[job] = outcome_of(replies[0])
            self._answered_at[job] = self._system.cluster.reply_checker.checked_index
            if is_urgent and self._pushes[job] is RequestOutcome.ACKNOWLEDGED:
                self._urgent_jobs.add(job)

        return ClientCall([(b"RPUSH", URGENT_KEY if is_urgent else KEY, job)], on_replies)

    def queue_pop(self, rng: Random, connection: Connection) -> None:
        """Queue a random blocking pop, whose reply must be an error, a timeout or one job."""
        timeout_s = rng.choice((0.02, 0.3, 0))
        keys = {"key": KEY.decode(), "urgent": URGENT_KEY.decode()}
        request = words(rng.choice(_POPS).format(**keys, s=timeout_s))
        pop = _Pop(connection, URGENT_KEY in request, self._system.scheduler.now)
        earlier_urgent_jobs = set(self._urgent_jobs) if pop.names_urgent_key else set[bytes]()

        def on_replies(replies: Sequence[Reply]) -> None:
            """Resolve the pop unless its outcome is unknown, and count the job that it got."""
            reply, outcome = replies[0], outcome_of(replies[0])
            if outcome is not RequestOutcome.UNKNOWN:
                self._unresolved_pops.remove(pop)
            has_result = outcome is RequestOutcome.ACKNOWLEDGED and reply not in (None, NULL_ARRAY)
            if has_result and len(_jobs_in(reply)) != 1:
                raise PropertyViolated(
                    REPLY_MATCHES_REFERENCE, f"{request} is answered with {reply!r}"
                )
            self._received.update(_jobs_in(reply))
            if KEY in flatten_reply(reply):
                self._check_priority(reply, earlier_urgent_jobs)

        self._unresolved_pops.append(pop)
        connection.queue(ClientCall([request], on_replies))

    def _check_priority(self, reply: Reply, earlier_urgent_jobs: set[bytes]) -> None:
        """Record a violation if a pop has passed over an urgent job that was pushed before it.

        Each pop without a known outcome may have taken one of these jobs, if only for a moment.
        """
        waiting = sorted(earlier_urgent_jobs - self._received.keys())
        rival_count = sum(pop.names_urgent_key for pop in self._unresolved_pops)
        if len(waiting) > rival_count and not self._priority_violation:
            self._priority_violation = f"a pop has returned {reply!r} while {waiting} were waiting"

    # --- Observations ---

    def on_server_reply(self, reply: Reply) -> None:
        """Record the elements in a reply when it leaves a server, even if it never arrives."""
        if type(reply) is tuple and reply[:1] in ((KEY,), (URGENT_KEY,)):
            self._transmitted.update(_jobs_in(reply))

    def on_committed(self, logged_requests: Sequence[LoggedRequest], log: LogReplay) -> None:
        """Record which jobs the last entry of a log has taken or put back."""
        for request, reply in logged_requests:
            if KEY in request or URGENT_KEY in request:
                for job in () if isinstance(reply, ErrorReply) else _jobs_in(request):
                    self._removals.pop(job, None)
                for job in _jobs_in(decode_reply(encode_reply(reply, RESP2))):
                    self._removals[job] = _Removal(
                        log, len(log.entries), self._system.scheduler.now
                    )

    def on_forced_recovery(self, kept_log: LogReplay) -> None:
        """Start again from the jobs in the entries that a forced recovery has kept."""
        remaining = remaining_in(kept_log.state_machine)
        for job, outcome in self._pushes.items():
            is_void = self._answered_at.get(job, 0) > len(kept_log.entries)
            if outcome is not RequestOutcome.REJECTED or is_void:
                is_kept = job in remaining
                self._pushes[job] = RequestOutcome.ACKNOWLEDGED if is_kept else RequestOutcome.OPEN
        for record in (self._removals, self._transmitted, self._received, self._urgent_jobs):
            record.clear()
        for pop in self._unresolved_pops:
            pop.is_cut_off_by_recovery = True

    # --- The end ---

    def unexplained_losses(self, logs: ShardLogs) -> Sequence[bytes]:
        """Return the acknowledged jobs that are gone, although no fault has hit their pops."""
        return [job for job, excuse in self._explain_losses(logs).items() if excuse is None]

    def check(self, logs: ShardLogs) -> None:
        """Fail the run if a job was duplicated, lost or passed over, or its push was rejected."""
        if self._priority_violation:
            raise PropertyViolated(POPPED_BY_PRIORITY, self._priority_violation)
        for job, count in self._count_existing(logs).items():
            if count > (self._pushes.get(job) is not RequestOutcome.REJECTED):
                explanation = (
                    f"{job!r} exists {count} times; its push was {self._pushes[job].value}"
                )
                raise PropertyViolated(POPPED_ONCE, explanation)
        for job, excuse in self._explain_losses(logs).items():
            if excuse is None:
                removal = self._removals.get(job)
                taken = "" if removal is None else f", after entry {removal.index} has taken it"
                raise PropertyViolated(POPPED_ONCE, f"{job!r} is neither delivered nor kept{taken}")
            if job not in self._excused_jobs:
                self._excused_jobs.add(job)
                self._system.journal.count_exemption(excuse)

    def _count_existing(self, logs: ShardLogs) -> Counter[bytes]:
        """Return how often each job was received or is still in a list."""
        remaining = [job for log in logs for job in remaining_in(log.state_machine)]
        return self._received + Counter(remaining)

    def _explain_losses(self, logs: ShardLogs) -> dict[bytes, Exemption | None]:
        """Return the lost jobs, each with the fault that has hit a pop of its own, if any.

        A job that a server has sent in a reply is not lost, even if the reply never arrived.
        """
        existing = {*self._count_existing(logs), *self._transmitted}
        lost_jobs = [
            job
            for job, outcome in self._pushes.items()
            if outcome is RequestOutcome.ACKNOWLEDGED and job not in existing
        ]
        excuses = {job: self._excuses_for(job, logs) for job in lost_jobs}
        job_by_pop: dict[_Pop, bytes] = {}

        def assign(job: bytes, visited: set[_Pop]) -> bool:
            """Find a pop for the job, if necessary by finding another for a job that has it."""
            for pop in excuses[job]:
                if pop not in visited:
                    visited.add(pop)
                    if pop not in job_by_pop or assign(job_by_pop[pop], visited):
                        job_by_pop[pop] = job
                        return True
            return False

        unassigned = [job for job in lost_jobs if not assign(job, set())]
        return dict.fromkeys(unassigned) | {
            job: excuses[job][pop] for pop, job in job_by_pop.items()
        }

    def _excuses_for(self, job: bytes, logs: ShardLogs) -> dict[_Pop, Exemption]:
        """Return the pops that may have taken a job, and that a fault has hit."""
        removal = self._removals.get(job)
        return {
            pop: excuse
            for pop in self._unresolved_pops
            if removal is not None and pop.created_at <= removal.committed_at
            if (excuse := self._fault_of(pop, removal, logs)) is not None
        }

    def _fault_of(self, pop: _Pop, removal: _Removal, logs: ShardLogs) -> Exemption | None:
        """Return why a pop could neither deliver nor put back what `removal` has taken."""
        cluster = self._system.cluster
        node = cluster.incarnation_with(pop.connection.peer_sockets)
        if node is None:
            return None  # no server has received it
        if pop.is_cut_off_by_recovery:
            return Exemption.POP_DURING_RECOVERY
        if node.ended_at is not None:
            return Exemption.POP_NODE_ENDED
        if logs.log_of(node) is removal.log:
            # A snapshot also hides whether a put-back was applied, so that cannot be repeated.
            has_skipped = node.has_skipped_since(removal.index)
            return Exemption.POP_SKIPPED_BY_SNAPSHOT if has_skipped else None
        has_failed = any(
            _may_have_failed_proxy(other, pop, removal)
            for other in cluster.incarnations
            if other is node or logs.log_of(other) is removal.log
        )
        return Exemption.POP_PROXY_FAILED if has_failed else None


def _may_have_failed_proxy(node: ServerIncarnation, pop: _Pop, removal: _Removal) -> bool:
    """Return whether a node that may have served a proxied pop was hit by a fault since then."""
    failed_at = max(node.ended_at or 0, node.connection_checker.proxy_broke_at)
    return failed_at >= pop.created_at or node.has_skipped_since(removal.index)


def _jobs_in(reply: Reply) -> Sequence[bytes]:
    """Return the job names that appear anywhere in a possibly nested reply."""
    parts = flatten_reply(reply)
    return [part for part in parts if isinstance(part, bytes) and part.startswith(_PREFIX)]


def remaining_in(
    machine: KeyValueMachine, keys: Sequence[bytes] = (KEY, URGENT_KEY)
) -> Sequence[bytes]:
    """Return the jobs that are in the lists in this state machine."""
    replies = tuple(machine.read((b"LRANGE", key, b"0", b"-1"), 0) for key in keys)
    return _jobs_in(decode_reply(encode_reply(replies, RESP2)))
