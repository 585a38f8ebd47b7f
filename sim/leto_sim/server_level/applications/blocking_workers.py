"""Simulated Redis clients that check blocking pops and Pub/Sub on the healed cluster. Workers block
on lists that serve as job queues, and may disconnect at any time. A job is a unique string, and
`World` is the interface to the simulation run.

Invariants:
    1. No worker stays blocked while its queue has a job.
    2. Each job is delivered to one worker, moved to one worker's list, or still in its queue.
    3. A subscriber receives each message that is published on its channel.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

from leto.resp import OK, ErrorReply, Push, Reply, Request
from leto_sim.server_level.applications.transcript_replay import INVALIDATED_IN_TIME
from leto_sim.server_level.applications.world import World
from leto_sim.server_level.key_comparison import format_key
from leto_sim.server_level.redis_client import ClientRequest, request_outcome_of, strings_in
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS

POPPED_ONCE: Final = "what is pushed to a queue is popped once, or is still there"
BLOCKED_CLIENT_SERVED: Final = "a client that waits is given what is there"
SUBSCRIBER_RECEIVES: Final = "who listens to a channel hears what is published there"

_WORKERS: Final = 3  # per round
# Lowercase arguments are placeholders: the round's lists (`a`, `b`, `other`), the worker's list
# (`own`) and timeout (`wait`), scripts (`both`, `move`) and new jobs (`job`).
_BLOCKING_POPS: Final = (
    *(b"BLPOP a b wait", b"BLPOP b a wait", b"BRPOP a b wait", b"BLMPOP wait 2 a b LEFT"),
    *(b"BLMOVE a own LEFT RIGHT wait", b"BLMOVE b own RIGHT LEFT wait"),
)
_PUSHES: Final = (
    *(b"RPUSH a job", b"LPUSH b job", b"RPUSH a job job", b"EVAL both 2 a b job job"),
    *(b"EVAL move 2 a other job", b"EVAL move 2 b other job"),
)
_PUSH_BOTH_SCRIPT: Final = b"for at, key in ipairs(KEYS) do redis.call('RPUSH', key, ARGV[at]) end"
_PUSH_AND_MOVE_SCRIPT: Final = b"""redis.call('RPUSH', KEYS[2], ARGV[1])
return redis.call('LMOVE', KEYS[2], KEYS[1], 'LEFT', 'RIGHT')"""
_MESSAGES: Final = (b"publish news job", b"EVAL script 1 news job", b"EVAL script 1 news job")
_PUBLISH_SCRIPT: Final = b"return redis.call('%b', KEYS[1], ARGV[1])"
_SUBSCRIPTION_KINDS: Final = (  # subscribe command, publish command, start of each message
    (b"SUBSCRIBE", b"PUBLISH", (b"message",)),
    (b"PSUBSCRIBE", b"PUBLISH", (b"pmessage", b"CHANNEL")),
    (b"SSUBSCRIBE", b"SPUBLISH", (b"smessage",)),
)
_XREADGROUP_ARGS: Final = (b"GROUP", b"crew", b"ann", b"BLOCK", b"0", b"STREAMS")
_CHECK_ATTEMPTS: Final = 14  # before reporting; together they outlast a node's reply timeout
_DISCONNECT_SHARE: Final = 0.3  # probability that a worker disconnects early
_TRACKING_SHARE: Final = 0.5  # probability that a subscriber uses client tracking instead
_SHORT_DELAY_MS: Final = 20
_IMMEDIATE_MS: Final = 3
_JOBS_MAX: Final = 100  # per round


class _Worker:
    """A client that sends one blocking command, and may disconnect before the reply."""

    def __init__(
        self, world: World, request: Request, own_list: bytes, node: str, wait_ms: int = 0
    ) -> None:
        """Send the blocking `request` to the named node."""
        self.request = request
        self.node = node
        self.own_list = own_list  # the destination of BLMOVE
        self.wait_ms = wait_ms  # 0: no timeout
        self.replies: list[Reply] = []  # at most one
        self.has_disconnected = False
        self._disconnect = world.command(request, node, self.replies.append)
        # Returns whether the node still has the request; False after a lost connection.
        self._is_pending = partial(world.has_pending, node, request)

    @property
    def is_blocked(self) -> bool:
        """True if the worker is still connected, and its node holds its unanswered request."""
        return not self.replies and not self.has_disconnected and self._is_pending()

    @property
    def has_known_outcome(self) -> bool:
        """True if the worker has a reply other than UNKNOWN, which a node sends on a timeout."""
        return (
            bool(self.replies) and request_outcome_of(self.replies[0]) is not RequestOutcome.UNKNOWN
        )

    def disconnect_if_unanswered(self) -> None:
        """Disconnect, unless the reply has already arrived."""
        if not self.replies:
            self.has_disconnected = True
            self._disconnect()


class _Subscriber:
    """A client that subscribes to a channel, or tracks the key with the channel's name.

    It may miss messages while it is disconnected.
    """

    def __init__(self, channel: bytes, rng: Random) -> None:
        """Choose randomly between the kinds of subscription and client tracking.

        `_message_prefix` is what precedes the payload in each message on the channel. `_requests`
        is the queue of requests to send next.
        """
        self.node = ""  # the node that it connects to
        self._subscribe_command, self.publish_command, prefix = rng.choice(_SUBSCRIPTION_KINDS)
        self._message_prefix = (*[channel if arg == b"CHANNEL" else arg for arg in prefix], channel)
        self.has_received_all = False  # set by the read that `finish` sends
        self.received: list[bytes] = []
        self.expected: list[bytes] | None = None  # messages it must receive; None until subscribed
        self._channel = channel
        self._uses_tracking = rng.random() < _TRACKING_SHARE
        self._cached: Reply = None  # the cached reply to EXISTS, until it is invalidated
        self._requests: list[ClientRequest] = []

    def connected(self, _address: str) -> None:
        """Reset the state for a new connection, and queue the requests that subscribe or track."""
        self.expected = self._cached = None
        self._requests.append(ClientRequest((b"HELLO", b"3")))
        if self._uses_tracking:
            self._requests.append(
                ClientRequest((b"CLIENT", b"TRACKING", b"ON"), self._on_tracking_reply)
            )
        else:
            self._requests.append(
                ClientRequest((self._subscribe_command, self._channel), self._on_subscribed)
            )

    def _on_tracking_reply(self, reply: Reply) -> None:
        """Once tracking is on, queue the read whose reply the client caches."""
        if reply == OK:
            self._requests.insert(
                0, ClientRequest((b"EXISTS", self._channel), self._on_exists_reply)
            )

    def _on_exists_reply(self, reply: Reply) -> None:
        """Cache the reply to EXISTS, until an invalidation message arrives."""
        self._cached = reply

    def __call__(self) -> Sequence[ClientRequest]:
        """Remove and return the queued requests."""
        requests, self._requests = self._requests, []
        return requests

    def _on_subscribed(self, reply: Reply) -> None:
        """Start an empty list of expected messages, once the subscription has succeeded."""
        if not isinstance(reply, ErrorReply):
            self.expected = []

    def on_push(self, push: Reply) -> None:
        """Invalidate the cache, and record the jobs in a message on the channel."""
        self._cached = None
        members = push.members if isinstance(push, Push) else push
        if isinstance(members, tuple) and members[:-1] == self._message_prefix:
            self.received += jobs_in(members)

    def finish(self) -> None:
        """Queue a final read, whose reply comes after all earlier messages and invalidations."""
        self._requests.append(ClientRequest((b"EXISTS", self._channel), self._on_final_read))

    def _on_final_read(self, reply: Reply) -> None:
        """Check that the cached value is current, or retry the read if it failed."""
        if isinstance(reply, ErrorReply):
            self.finish()
        elif isinstance(self._cached, int) and reply != self._cached:
            message = f"EXISTS {self._channel!r} was {self._cached}, and is {reply!r}"
            raise PropertyViolated(
                INVALIDATED_IN_TIME, f"{message} without a message", node=self.node
            )
        else:
            self.has_received_all = True


class WorkerRound:
    """A group of blocked workers and a subscriber, which get jobs after `schedule_jobs`."""

    def __init__(self, world: World, round_index: int, rng: Random, nodes: Sequence[str]) -> None:
        """Start the workers, the subscriber and a stream reader, on keys unique to this round."""
        self._nodes = nodes  # each client connects to a random one of these
        self._world = world
        self._round_index = round_index
        self._rng = rng
        self._lists = {name: b"shift%d:%b" % (round_index, name) for name in (b"a", b"b")}
        self._channel = b"shift%d:news" % round_index  # also used as a key
        self._job_count = 0
        self._pushed: list[bytes] = []
        self._subscriber = _Subscriber(self._channel, rng)
        self._stream = b"shift%d:stream" % round_index
        self._reader: _Worker | None = None  # blocks on the stream until that is deleted
        create = (b"XGROUP", b"CREATE", self._stream, b"crew", b"0", b"MKSTREAM")
        world.command(create, None, self._on_stream_created)
        self._subscriber.node = rng.choice(nodes)
        world.start_client(f"listener{round_index}", self._subscriber.node, self._subscriber)
        self._workers = [
            self._start_worker(b"shift%d:%d" % (round_index, index)) for index in range(_WORKERS)
        ]

    def schedule_jobs(self) -> None:
        """Change the tracked key, and schedule a few pushes and one published message."""
        world, rng = self._world, self._rng
        world.command((b"SET", self._channel, b"x"), None, lambda _: None)
        soon_us = rng.choice((_IMMEDIATE_MS, _SHORT_DELAY_MS)) * MS
        for _ in range(rng.randint(1, _WORKERS)):
            world.scheduler.after(rng.randrange(soon_us), self._push)
        world.scheduler.after(2 * _SHORT_DELAY_MS * MS, self._publish)

    def _start_worker(self, own_list: bytes) -> _Worker:
        """Start a worker with a random blocking pop. BLMOVE moves its job to `own_list`."""
        rng = self._rng
        wait_ms = rng.choice((0, rng.randint(1, _SHORT_DELAY_MS)))  # 0: no timeout
        placeholders = {b"own": own_list, b"wait": b"%.3f" % (wait_ms / 1000)}
        request = self._build_request(rng.choice(_BLOCKING_POPS), placeholders)
        worker = _Worker(self._world, request, own_list, rng.choice(self._nodes), wait_ms)
        if rng.random() < _DISCONNECT_SHARE:
            self._world.scheduler.after(
                rng.randrange(_SHORT_DELAY_MS * MS), worker.disconnect_if_unanswered
            )
        return worker

    def _push(self) -> None:
        """Push new jobs with a random command, and record them once they are acknowledged."""
        placeholders = {
            b"both": _PUSH_BOTH_SCRIPT,
            b"move": _PUSH_AND_MOVE_SCRIPT,
            b"other": b"shift%d:other" % self._round_index,
        }
        request = self._build_request(self._rng.choice(_PUSHES), placeholders)
        pushed = self._pushed

        def on_reply(reply: Reply) -> None:
            """Record the request's jobs as pushed, unless it has failed."""
            if not isinstance(reply, ErrorReply):  # an error means that nothing was pushed
                pushed.extend(jobs_in(request))

        self._world.command(request, None, on_reply)

    def _publish(self) -> None:
        """Publish a job, which the subscriber must receive if it is already subscribed."""
        publish = self._subscriber.publish_command
        placeholders = {
            b"news": self._channel,
            b"publish": publish,
            b"script": _PUBLISH_SCRIPT % publish,
        }
        request = self._build_request(self._rng.choice(_MESSAGES), placeholders)
        expected = self._subscriber.expected

        def on_reply(reply: Reply) -> None:
            """Expect the published job, if the subscription existed and the publish succeeded."""
            if expected is not None and not isinstance(reply, ErrorReply):
                expected.extend(jobs_in(request))

        self._world.command(request, None, on_reply)

    def _on_stream_created(self, reply: Reply) -> None:
        """Start a reader that blocks on the new stream, if that was created."""
        if reply == OK:
            request = (b"XREADGROUP", *_XREADGROUP_ARGS, self._stream, b">")
            self._reader = _Worker(self._world, request, b"", self._rng.choice(self._nodes))

    def _build_request(self, template: bytes, placeholders: dict[bytes, bytes]) -> Request:
        """Build a request from a template by substituting placeholders, lists and new jobs."""
        placeholders |= self._lists
        return tuple(
            self._new_job() if arg == b"job" else placeholders.get(arg, arg)
            for arg in template.split()
        )

    def _new_job(self) -> bytes:
        """Return a job name that is unique among all rounds."""
        self._job_count += 1
        return b"job%d" % (self._round_index * _JOBS_MAX + self._job_count)

    def end(self) -> None:
        """End the round: pushes that are acknowledged after this are not checked.

        Pending pushes append to the old `_pushed` list, so continuing with a copy excludes them.
        """
        self._pushed = self._pushed.copy()
        self._subscriber.finish()

    @property
    def has_ended(self) -> bool:
        """True once the subscriber has had the reply to its final read."""
        return self._subscriber.has_received_all

    def check(self, was_sent: Callable[[bytes], bool], *, deletes: bool = False) -> None:
        """Check the round's invariants, retrying for a while before raising a violation.

        `was_sent` returns whether a node sent a job to some client, which may have disconnected.
        With `deletes`, check instead that deleting the stream unblocks its reader.
        """
        attempts = 1
        while (
            violation := (
                self._find_reader_violation() if deletes else self._find_violation(was_sent)
            )
        ) is not None:
            if attempts == _CHECK_ATTEMPTS:
                raise violation
            attempts += 1
            self._world.run_briefly()  # a missing reply may still be in flight

    def _find_violation(self, was_sent: Callable[[bytes], bool]) -> PropertyViolated | None:
        """Return a violation if a message or job was lost or duplicated, or a worker is stuck."""
        return self._find_message_violation() or self._find_job_violation(was_sent)

    def _find_message_violation(self) -> PropertyViolated | None:
        """Return a violation unless the subscriber has received each message exactly once."""
        for job in self._subscriber.expected or ():
            if (times := self._subscriber.received.count(job)) != 1:
                return PropertyViolated(
                    SUBSCRIBER_RECEIVES, f"{job!r} is published, and heard {times} times"
                )
        return None

    def _find_job_violation(self, was_sent: Callable[[bytes], bool]) -> PropertyViolated | None:
        """Return a violation if a worker is stuck, or a job was lost or duplicated.

        A worker is stuck if it still blocks although its queue has a job or it had a timeout
        (`wait_ms`). A BLMOVE worker's job is counted in its destination, `own_list`. `was_sent`
        returns whether a node sent a job to any client.
        """
        lists = (*self._lists.values(), *[worker.own_list for worker in self._workers])
        jobs_by_list = {
            key: jobs_in(self._world.execute((b"LRANGE", key, b"0", b"-1"))) for key in lists
        }
        accounted_jobs = [job for jobs in jobs_by_list.values() for job in jobs]
        for worker in self._workers:
            request, received = worker.request, jobs_in(tuple(worker.replies))
            request_text = b" ".join(request)
            nonempty_queues = [
                key for key in self._lists.values() if key in request and jobs_by_list[key]
            ]
            if worker.is_blocked and (nonempty_queues or worker.wait_ms):
                waiting_jobs_text = "".join(
                    f", beside {jobs_by_list[key]} in {format_key(key)}" for key in nonempty_queues
                )
                return PropertyViolated(
                    BLOCKED_CLIENT_SERVED,
                    f"{request_text!r} still waits{waiting_jobs_text}",
                    node=worker.node,
                )
            if worker.own_list not in request:
                accounted_jobs += received
            elif worker.has_known_outcome and received != jobs_by_list[worker.own_list]:
                message = f"{request_text!r} is answered {received}, and has moved {jobs_by_list[worker.own_list]}"
                return PropertyViolated(POPPED_ONCE, message)
        if miscounted := self._miscounted_jobs(accounted_jobs, was_sent):
            message = f"(job, times delivered or queued): {miscounted}; the lists: {jobs_by_list}"
            return PropertyViolated(POPPED_ONCE, message)
        return None

    def _miscounted_jobs(
        self, accounted_jobs: Sequence[bytes], was_sent: Callable[[bytes], bool]
    ) -> list[tuple[bytes, int]]:
        """Return the duplicated and the lost jobs, each with its count in `accounted_jobs`.

        `accounted_jobs` has the jobs found in a list or received by a worker. A job that is not
        among them is still not lost if `was_sent` reports that a node sent it to a client that then
        disconnected. Each worker with an unknown outcome also explains one missing job.
        """
        counts = [(job, accounted_jobs.count(job)) for job in self._pushed]
        miscounted = [job_count for job_count in counts if job_count[1] > 1]
        missing = [
            job_count for job_count in counts if not job_count[1] and not was_sent(job_count[0])
        ]
        # A worker may have taken a job without learning it: a node that skipped the pop by
        # restoring a snapshot does not know its result.
        unknown_workers = [
            worker
            for worker in self._workers
            if not (worker.is_blocked or worker.has_disconnected or worker.has_known_outcome)
        ]
        return miscounted + missing if len(missing) > len(unknown_workers) else miscounted

    def _find_reader_violation(self) -> PropertyViolated | None:
        """If the stream's reader is still blocked, delete the stream and return a violation.

        The caller retries, so the violation is only raised if the deletion does not unblock it.
        """
        if self._reader is not None and self._reader.is_blocked:
            self._world.execute((b"DEL", self._stream))
            message = f"{self._stream!r} is deleted, and XREADGROUP still waits"
            return PropertyViolated(BLOCKED_CLIENT_SERVED, message, node=self._reader.node)
        return None


def jobs_in(reply: Reply) -> list[bytes]:
    """Return the job names among the strings of a reply or request."""
    return [arg for arg in strings_in(reply) if arg.startswith(b"job") and arg[3:].isdigit()]
