"""Simulated workers that wait for jobs after the storm, and may leave at any time.

A job wakes a worker that waits for it: it is told to one, moved to the list of one, or still there.
Who listens to a channel hears each job that is published there.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final, TypeAlias

from leto.resp import OK, ErrorReply, Push, Reply, Request
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.transcript_replay import INVALIDATED_IN_TIME
from leto_sim.server_level.key_comparison import format_key
from leto_sim.server_level.redis_client import ClientRequest, request_outcome_of, strings_in
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.world.time import MS

if TYPE_CHECKING:
    from leto_sim.server_level.key_value_run import KeyValueRun

World: TypeAlias = "KeyValueRun"

POPPED_ONCE: Final = "what is pushed to a queue is popped once, or is still there"
BLOCKED_CLIENT_SERVED: Final = "a client that waits is given what is there"
SUBSCRIBER_RECEIVES: Final = "who listens to a channel hears what is published there"

_WORKERS: Final = 3  # of a shift
# Words in small letters are the shift's lists, the worker's, its patience, a script and new jobs.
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
_SUBSCRIPTION_KINDS: Final = (  # how to listen, how to be heard, and what stands in front of the channel
    (b"SUBSCRIBE", b"PUBLISH", (b"message",)),
    (b"PSUBSCRIBE", b"PUBLISH", (b"pmessage", b"CHANNEL")),
    (b"SSUBSCRIBE", b"SPUBLISH", (b"smessage",)),
)
_XREADGROUP_ARGS: Final = (b"GROUP", b"crew", b"ann", b"BLOCK", b"0", b"STREAMS")
_CHECK_ATTEMPTS: Final = 14  # before a fault is reported: for longer than a node may take to answer
_DISCONNECT_SHARE: Final = 0.3  # the share of workers
_TRACKING_SHARE: Final = 0.5  # the share of listeners
_SOON_MS: Final = 20
_IMMEDIATE_MS: Final = 3
_JOBS_MAX: Final = 100  # of a shift


class _Worker:
    """It asks once, and leaves soon, or never."""

    def __init__(
        self, world: World, request: Request, own: bytes, node: str, wait_ms: int = 0
    ) -> None:
        self.request = request
        self.node = node
        self.own_list = own  # its list
        self.wait_ms = wait_ms  # 0: for ever
        self.replies: list[Reply] = []  # its one answer
        self.has_left = False
        self._disconnect = world.command(request, node, self.replies.append)
        self._is_pending = partial(world.has_pending, node, request)  # or its connection is lost

    @property
    def is_blocked(self) -> bool:
        return not self.replies and not self.has_left and self._is_pending()

    @property
    def has_known_outcome(self) -> bool:
        """Whether it knows what has been done; an impatient node may not know it itself."""
        return (
            bool(self.replies) and request_outcome_of(self.replies[0]) is not RequestOutcome.UNKNOWN
        )

    def leave(self) -> None:
        if not self.replies:
            self.has_left = True
            self._disconnect()


class _Subscriber:
    """Hears a channel, or tracks the key of that name. A closed listener may miss something."""

    def __init__(self, channel: bytes, rng: Random) -> None:
        self.node = ""  # that it asks
        self._subscribe, self.publish, head = rng.choice(_SUBSCRIPTION_KINDS)
        self._head = (*[channel if word == b"CHANNEL" else word for word in head], channel)
        self.has_received_all = False  # that was published before it was asked to `finish`
        self.received: list[bytes] = []
        self.expected: list[bytes] | None = None  # published on this connection, once it listens
        self._channel = channel
        self._tracks = rng.random() < _TRACKING_SHARE
        self._cached: Reply = None  # whether the key exists
        self._requests: list[ClientRequest] = []

    def connected(self, _address: str) -> None:
        self.expected = self._cached = None
        self._requests.append(ClientRequest((b"HELLO", b"3")))
        if self._tracks:
            self._requests.append(
                ClientRequest((b"CLIENT", b"TRACKING", b"ON"), self._on_tracking_reply)
            )
        else:
            self._requests.append(
                ClientRequest((self._subscribe, self._channel), self._on_subscribed)
            )

    def _on_tracking_reply(self, reply: Reply) -> None:
        if reply == OK:
            self._requests.insert(
                0, ClientRequest((b"EXISTS", self._channel), self._on_exists_reply)
            )

    def _on_exists_reply(self, reply: Reply) -> None:
        self._cached = reply

    def __call__(self) -> Sequence[ClientRequest]:
        questions, self._requests = self._requests, []
        return questions

    def _on_subscribed(self, reply: Reply) -> None:
        if not isinstance(reply, ErrorReply):
            self.expected = []

    def on_push(self, news: Reply) -> None:
        self._cached = None
        words = news.members if isinstance(news, Push) else news
        if isinstance(words, tuple) and words[:-1] == self._head:
            self.received += jobs_in(words)

    def finish(self) -> None:
        """What a read sees has been told before."""
        self._requests.append(ClientRequest((b"EXISTS", self._channel), self._on_final_read))

    def _on_final_read(self, reply: Reply) -> None:
        if isinstance(reply, ErrorReply):
            self.finish()
        elif isinstance(self._cached, int) and reply != self._cached:
            what = f"EXISTS {self._channel!r} was {self._cached}, and is {reply!r}"
            raise PropertyViolated(INVALIDATED_IN_TIME, f"{what} without a message", node=self.node)
        else:
            self.has_received_all = True


class WorkerRound:
    """Some workers, and jobs that come soon after `schedule_jobs` is called."""

    def __init__(self, world: World, number: int, rng: Random, nodes: Sequence[str]) -> None:
        self._nodes = nodes  # from which each client draws its own
        self._world = world
        self._number = number
        self._rng = rng
        self._lists = {word: b"shift%d:%b" % (number, word) for word in (b"a", b"b")}
        self._channel = b"shift%d:news" % number  # a channel, and a key
        self._job_count = 0  # of jobs
        self._pushed: list[bytes] = []
        self._subscriber = _Subscriber(self._channel, rng)
        self._stream = b"shift%d:stream" % number
        self._reader: _Worker | None = None  # of that stream, which will be deleted
        create = (b"XGROUP", b"CREATE", self._stream, b"crew", b"0", b"MKSTREAM")
        world.command(create, None, self._on_stream_created)
        self._subscriber.node = rng.choice(nodes)
        world.start_client(f"listener{number}", self._subscriber.node, self._subscriber)
        self._workers = [self._start_worker(b"shift%d:%d" % (number, at)) for at in range(_WORKERS)]

    def schedule_jobs(self) -> None:
        world, rng = self._world, self._rng
        world.command((b"SET", self._channel, b"x"), None, lambda _: None)
        soon_us = rng.choice((_IMMEDIATE_MS, _SOON_MS)) * MS
        for _ in range(rng.randint(1, _WORKERS)):
            world.scheduler.after(rng.randrange(soon_us), self._push)
        world.scheduler.after(2 * _SOON_MS * MS, self._publish)

    def _start_worker(self, own: bytes) -> _Worker:
        rng = self._rng
        wait_ms = rng.choice((0, rng.randint(1, _SOON_MS)))  # 0: for ever
        words = {b"own": own, b"wait": b"%.3f" % (wait_ms / 1000)}
        request = self._build_request(rng.choice(_BLOCKING_POPS), words)
        worker = _Worker(self._world, request, own, rng.choice(self._nodes), wait_ms)
        if rng.random() < _DISCONNECT_SHARE:
            self._world.scheduler.after(rng.randrange(_SOON_MS * MS), worker.leave)
        return worker

    def _push(self) -> None:
        words = {
            b"both": _PUSH_BOTH_SCRIPT,
            b"move": _PUSH_AND_MOVE_SCRIPT,
            b"other": b"shift%d:other" % self._number,
        }
        request = self._build_request(self._rng.choice(_PUSHES), words)
        pushed = self._pushed

        def told(reply: Reply) -> None:
            if not isinstance(reply, ErrorReply):  # else a busy node has taken nothing
                pushed.extend(jobs_in(request))

        self._world.command(request, None, told)

    def _publish(self) -> None:
        publish = self._subscriber.publish
        words = {b"news": self._channel, b"publish": publish, b"script": _PUBLISH_SCRIPT % publish}
        request = self._build_request(self._rng.choice(_MESSAGES), words)
        owed = self._subscriber.expected

        def published(reply: Reply) -> None:
            if owed is not None and not isinstance(reply, ErrorReply):
                owed.extend(jobs_in(request))

        self._world.command(request, None, published)

    def _on_stream_created(self, reply: Reply) -> None:
        if reply == OK:
            request = (b"XREADGROUP", *_XREADGROUP_ARGS, self._stream, b">")
            self._reader = _Worker(self._world, request, b"", self._rng.choice(self._nodes))

    def _build_request(self, text: bytes, words: dict[bytes, bytes]) -> Request:
        words |= self._lists
        return tuple(
            self._new_job() if word == b"job" else words.get(word, word) for word in text.split()
        )

    def _new_job(self) -> bytes:
        self._job_count += 1
        return b"job%d" % (self._number * _JOBS_MAX + self._job_count)

    def end(self) -> None:
        """What is answered from now on does not count."""
        self._pushed = self._pushed.copy()
        self._subscriber.finish()

    @property
    def has_ended(self) -> bool:
        return self._subscriber.has_received_all

    def check(self, was_sent: Callable[[bytes], bool], *, deletes: bool = False) -> None:
        """`was_sent`: a node has told somebody of that job, who may have left by then.

        `deletes`: judge the reader of the stream, by deleting the stream.
        """
        looks = 1
        while (
            fault := (self._find_reader_violation() if deletes else self._find_violation(was_sent))
        ) is not None:
            if looks == _CHECK_ATTEMPTS:
                raise fault
            looks += 1
            self._world.run_briefly()  # what is missing may be on its way

    def _find_violation(self, was_sent: Callable[[bytes], bool]) -> PropertyViolated | None:
        for job in self._subscriber.expected or ():
            if (times := self._subscriber.received.count(job)) != 1:
                return PropertyViolated(
                    SUBSCRIBER_RECEIVES, f"{job!r} is published, and heard {times} times"
                )
        lists = (*self._lists.values(), *[worker.own_list for worker in self._workers])
        held = {key: jobs_in(self._world.execute((b"LRANGE", key, b"0", b"-1"))) for key in lists}
        there = [job for jobs in held.values() for job in jobs]
        for worker in self._workers:
            request, told = worker.request, jobs_in(tuple(worker.replies))
            asked = b" ".join(request)
            ready = [key for key in self._lists.values() if key in request and held[key]]
            if worker.is_blocked and (ready or worker.wait_ms):
                jobs = "".join(f", beside {held[key]} in {format_key(key)}" for key in ready)
                return PropertyViolated(
                    BLOCKED_CLIENT_SERVED, f"{asked!r} still waits{jobs}", node=worker.node
                )
            if worker.own_list not in request:
                there += told
            elif worker.has_known_outcome and told != held[worker.own_list]:
                what = f"{asked!r} is answered {told}, and has moved {held[worker.own_list]}"
                return PropertyViolated(POPPED_ONCE, what)
        counts = [(job, there.count(job)) for job in self._pushed]
        wrong = [one for one in counts if one[1] > 1]
        gone = [one for one in counts if not one[1] and not was_sent(one[0])]
        # A node that knows them from a snapshot does not know what was taken.
        untold = [
            worker
            for worker in self._workers
            if not (worker.is_blocked or worker.has_left or worker.has_known_outcome)
        ]
        wrong += gone if len(gone) > len(untold) else ()
        if wrong:
            what = f"jobs were told to workers or are there {wrong} times, beside {held}"
            return PropertyViolated(POPPED_ONCE, what)
        return None

    def _find_reader_violation(self) -> PropertyViolated | None:
        if self._reader is not None and self._reader.is_blocked:
            self._world.execute((b"DEL", self._stream))
            what = f"{self._stream!r} is deleted, and XREADGROUP still waits"
            return PropertyViolated(BLOCKED_CLIENT_SERVED, what, node=self._reader.node)
        return None


def jobs_in(reply: Reply) -> list[bytes]:
    return [word for word in strings_in(reply) if word.startswith(b"job") and word[3:].isdigit()]
