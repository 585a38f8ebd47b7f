"""A checker for two Redis lists that simulated clients use as a job queue with priorities.

The reference model does not predict these replies, because a server may try a pop many times, and
undo it.

Invariants:
    1. No element is delivered twice, and none whose push was rejected.
    2. An element is lost only together with the reply to a pop. If its client has hung up, it is
       pushed back, unless a fault prevents that.
    3. A pop of both lists takes no ordinary job while an urgent one is certainly waiting.
"""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

from leto.kv import KeyValueMachine
from leto.resp import NULL_ARRAY, RESP2, ErrorReply, Reply, decode_reply, encode_reply
from leto_sim.systems.servers.checks.reply_checker import RequestOutcome
from leto_sim.systems.servers.clients.redis_client import flatten_reply
from leto_sim.systems.servers.model.client import REPLY_MATCHES_REFERENCE, outcome_of
from leto_sim.systems.servers.model.connection import ClientCall, words
from leto_sim.world.result import PropertyViolated

POPPED_ONCE: Final = "no queued job is lost or delivered twice"
POPPED_BY_PRIORITY: Final = "a blocking pop takes from the first of its keys that has an element"

KEY: Final = b"{a}queue"
URGENT_KEY: Final = b"{a}urgent"
_POPS: Final = ("BLPOP {key} {s}", "BRPOP {urgent} {key} {s}", "BLMPOP {s} 2 {urgent} {key} LEFT")
_PREFIX: Final = b"job-"
# A script that pushes a job, and then returns an error of its own that looks like a rejection.
_FAILING_PUSH: Final = b"redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.error_reply(ARGV[2])"
_MISLEADING_CODES: Final = (b"LOADING", b"MOVED 1", b"CLUSTERDOWN")


class JobQueue:
    """The record of what was pushed and popped."""

    def __init__(self) -> None:
        self.unresolved_pops: list[ClientCall] = []  # the pops whose outcome is still unknown
        self._pushes: dict[bytes, RequestOutcome] = {}
        self._transmitted: set[bytes] = set()  # the jobs that a server has sent in a reply
        self._received = Counter[bytes]()  # how often clients have received each job
        self._urgent_jobs: set[bytes] = set()  # those whose push was acknowledged
        self._priority_violation = ""  # the first one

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

        return ClientCall([(b"EVAL", _FAILING_PUSH, b"1", KEY, job, error)], on_replies)

    def create_push(self, *, is_urgent: bool = False) -> ClientCall:
        """Return a call that pushes a unique job and records the outcome. The caller sends it."""
        job = b"%b%d" % (_PREFIX, len(self._pushes))
        self._pushes[job] = RequestOutcome.OPEN

        def on_replies(replies: Sequence[Reply]) -> None:
            """Record whether the push was acknowledged or rejected, or has an unknown outcome."""
            self._pushes[job] = outcome_of(replies[0])
            if is_urgent and self._pushes[job] is RequestOutcome.ACKNOWLEDGED:
                self._urgent_jobs.add(job)

        return ClientCall([(b"RPUSH", URGENT_KEY if is_urgent else KEY, job)], on_replies)

    def create_pop(self, rng: Random) -> ClientCall:
        """Return a call with a random blocking pop, which records its job. The caller sends it.

        Its reply fails the run unless it is an error, a timeout or exactly one job.
        """
        timeout_s = rng.choice((0.02, 0.3, 0))
        keys = {"key": KEY.decode(), "urgent": URGENT_KEY.decode()}
        request = words(rng.choice(_POPS).format(**keys, s=timeout_s))
        earlier_urgent_jobs = set(self._urgent_jobs) if URGENT_KEY in request else set[bytes]()

        def on_replies(replies: Sequence[Reply]) -> None:
            """Resolve the pop unless its outcome is unknown, and count the job that it got."""
            reply, outcome = replies[0], outcome_of(replies[0])
            if outcome is not RequestOutcome.UNKNOWN:
                self.unresolved_pops.remove(call)
            has_result = outcome is RequestOutcome.ACKNOWLEDGED and reply not in (None, NULL_ARRAY)
            if has_result and len(_jobs_in(reply)) != 1:
                raise PropertyViolated(
                    REPLY_MATCHES_REFERENCE, f"{request} is answered with {reply!r}"
                )
            self._received.update(_jobs_in(reply))
            if KEY in flatten_reply(reply):
                self._check_priority(reply, earlier_urgent_jobs)

        call = ClientCall([request], on_replies)
        self.unresolved_pops.append(call)
        return call

    def _check_priority(self, reply: Reply, earlier_urgent_jobs: set[bytes]) -> None:
        """Record a violation if a pop has passed over an urgent job that was pushed before it.

        Each pop without a known outcome may have taken one of these jobs, if only for a moment.
        """
        waiting = sorted(earlier_urgent_jobs - self._received.keys())
        rival_count = sum(URGENT_KEY in call.requests[0] for call in self.unresolved_pops)
        if len(waiting) > rival_count and not self._priority_violation:
            self._priority_violation = f"a pop has returned {reply!r} while {waiting} were waiting"

    def on_server_reply(self, reply: Reply) -> None:
        """Record the elements in a reply when it leaves a server, even if it never arrives."""
        if type(reply) is tuple and reply[:1] in ((KEY,), (URGENT_KEY,)):
            self._transmitted.update(_jobs_in(reply))

    def check(self, remaining: Sequence[bytes], *, had_faults: bool) -> None:
        """Fail the run if a job was duplicated, lost or passed over, or its push was rejected.

        `remaining` are the jobs still in the lists. After faults, each pop with an unknown outcome
        may have lost one job.

        A job may exist (be received or remain) once, or not at all if its push was rejected. A job
        that a server has sent in a reply is not lost, even if the reply never arrived.
        """
        if self._priority_violation:
            raise PropertyViolated(POPPED_BY_PRIORITY, self._priority_violation)
        counts = self._received + Counter(remaining)
        for job, count in counts.items():
            if count > (self._pushes.get(job) is not RequestOutcome.REJECTED):
                explanation = (
                    f"{job!r} exists {count} times; its push was {self._pushes[job].value}"
                )
                raise PropertyViolated(POPPED_ONCE, explanation)
        lost = [
            job
            for job, outcome in self._pushes.items()
            if outcome is RequestOutcome.ACKNOWLEDGED and job not in {*counts, *self._transmitted}
        ]
        if len(lost) > (len(self.unresolved_pops) if had_faults else 0):
            raise PropertyViolated(POPPED_ONCE, f"{lost} were neither delivered nor kept")


def _jobs_in(reply: Reply) -> Sequence[bytes]:
    """Return the job names that appear anywhere in a possibly nested reply."""
    parts = flatten_reply(reply)
    return [part for part in parts if isinstance(part, bytes) and part.startswith(_PREFIX)]


def remaining_in(machine: KeyValueMachine, key: bytes) -> Sequence[bytes]:
    """Return the jobs that are in one of the lists in this state machine."""
    reply = machine.read((b"LRANGE", key, b"0", b"-1"), 0)
    return _jobs_in(decode_reply(encode_reply(reply, RESP2)))
