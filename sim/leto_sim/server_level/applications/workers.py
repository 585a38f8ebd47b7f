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
from leto_sim.server_level.applications.recorded import TOLD_IN_TIME
from leto_sim.server_level.key_comparison import key_named
from leto_sim.server_level.promises import Fate
from leto_sim.server_level.redis_client import Question, fate_of, words_in
from leto_sim.world.time import MS

if TYPE_CHECKING:
    from leto_sim.server_level.key_value_run import KeyValueRun

World: TypeAlias = "KeyValueRun"

POPPED_ONCE: Final = "what is pushed to a queue is popped once, or is still there"
WOKEN: Final = "a client that waits is given what is there"
HEARD: Final = "who listens to a channel hears what is published there"

_WORKERS: Final = 3  # of a shift
# Words in small letters are the shift's lists, the worker's, its patience, a script and new jobs.
_WAITS: Final = (
    *(b"BLPOP a b wait", b"BLPOP b a wait", b"BRPOP a b wait", b"BLMPOP wait 2 a b LEFT"),
    *(b"BLMOVE a own LEFT RIGHT wait", b"BLMOVE b own RIGHT LEFT wait"),
)
_PUSHES: Final = (
    *(b"RPUSH a job", b"LPUSH b job", b"RPUSH a job job", b"EVAL both 2 a b job job"),
    *(b"EVAL move 2 a other job", b"EVAL move 2 b other job"),
)
_BOTH: Final = b"for at, key in ipairs(KEYS) do redis.call('RPUSH', key, ARGV[at]) end"
_MOVE: Final = b"""redis.call('RPUSH', KEYS[2], ARGV[1])
return redis.call('LMOVE', KEYS[2], KEYS[1], 'LEFT', 'RIGHT')"""
_MESSAGES: Final = (b"publish news job", b"EVAL script 1 news job", b"EVAL script 1 news job")
_PUBLISH: Final = b"return redis.call('%b', KEYS[1], ARGV[1])"
_HEARING: Final = (  # how to listen, how to be heard, and what stands in front of the channel
    (b"SUBSCRIBE", b"PUBLISH", (b"message",)),
    (b"PSUBSCRIBE", b"PUBLISH", (b"pmessage", b"CHANNEL")),
    (b"SSUBSCRIBE", b"SPUBLISH", (b"smessage",)),
)
_CREW: Final = (b"GROUP", b"crew", b"ann", b"BLOCK", b"0", b"STREAMS")
_LOOKS: Final = 14  # before a fault is reported: for longer than a node may take to answer
_LEAVES: Final = 0.3  # the share of workers
_TRACKS: Final = 0.5  # the share of listeners
_SOON_MS: Final = 20
_AT_ONCE_MS: Final = 3
_JOBS_MAX: Final = 100  # of a shift


class _Worker:
    """It asks once, and leaves soon, or never."""

    def __init__(
        self, world: World, request: Request, own: bytes, node: str, wait_ms: int = 0
    ) -> None:
        self.request = request
        self.node = node
        self.own = own  # its list
        self.wait_ms = wait_ms  # 0: for ever
        self.told: list[Reply] = []  # its one answer
        self.has_left = False
        self._hang_up = world.command(request, node, self.told.append)
        self._is_owed = partial(world.owes, node, request)  # or its connection is lost

    @property
    def waits(self) -> bool:
        return not self.told and not self.has_left and self._is_owed()

    @property
    def is_answered(self) -> bool:
        """Whether it knows what has been done; an impatient node may not know it itself."""
        return bool(self.told) and fate_of(self.told[0]) is not Fate.UNKNOWN

    def leave(self) -> None:
        if not self.told:
            self.has_left = True
            self._hang_up()


class _Listener:
    """Hears a channel, or tracks the key of that name. A closed listener may miss something."""

    def __init__(self, channel: bytes, rng: Random) -> None:
        self.node = ""  # that it asks
        self._subscribe, self.publish, head = rng.choice(_HEARING)
        self._head = (*[channel if word == b"CHANNEL" else word for word in head], channel)
        self.has_heard_all = False  # that was published before it was asked to `end`
        self.heard: list[bytes] = []
        self.owed: list[bytes] | None = None  # published on this connection, once it listens
        self._channel = channel
        self._tracks = rng.random() < _TRACKS
        self._cached: Reply = None  # whether the key exists
        self._questions: list[Question] = []

    def connected(self, _address: str) -> None:
        self.owed = self._cached = None
        self._questions.append(Question((b"HELLO", b"3")))
        if self._tracks:
            self._questions.append(Question((b"CLIENT", b"TRACKING", b"ON"), self._track))
        else:
            self._questions.append(Question((self._subscribe, self._channel), self._begin))

    def _track(self, reply: Reply) -> None:
        if reply == OK:
            self._questions.insert(0, Question((b"EXISTS", self._channel), self._cache))

    def _cache(self, reply: Reply) -> None:
        self._cached = reply

    def __call__(self) -> Sequence[Question]:
        questions, self._questions = self._questions, []
        return questions

    def _begin(self, reply: Reply) -> None:
        if not isinstance(reply, ErrorReply):
            self.owed = []

    def told(self, news: Reply) -> None:
        self._cached = None
        words = news.members if isinstance(news, Push) else news
        if isinstance(words, tuple) and words[:-1] == self._head:
            self.heard += jobs_in(words)

    def end(self) -> None:
        """What a read sees has been told before."""
        self._questions.append(Question((b"EXISTS", self._channel), self._end))

    def _end(self, reply: Reply) -> None:
        if isinstance(reply, ErrorReply):
            self.end()
        elif isinstance(self._cached, int) and reply != self._cached:
            what = f"EXISTS {self._channel!r} was {self._cached}, and is {reply!r}"
            raise PropertyViolated(TOLD_IN_TIME, f"{what} without a message", node=self.node)
        else:
            self.has_heard_all = True


class Shift:
    """Some workers, and jobs that come soon after `supply` is called."""

    def __init__(self, world: World, number: int, rng: Random, nodes: Sequence[str]) -> None:
        self._nodes = nodes  # from which each client draws its own
        self._world = world
        self._number = number
        self._rng = rng
        self._lists = {word: b"shift%d:%b" % (number, word) for word in (b"a", b"b")}
        self._news = b"shift%d:news" % number  # a channel, and a key
        self._count = 0  # of jobs
        self._pushed: list[bytes] = []
        self._listener = _Listener(self._news, rng)
        self._stream = b"shift%d:stream" % number
        self._reader: _Worker | None = None  # of that stream, which will be deleted
        create = (b"XGROUP", b"CREATE", self._stream, b"crew", b"0", b"MKSTREAM")
        world.command(create, None, self._read)
        self._listener.node = rng.choice(nodes)
        world.employ(f"listener{number}", self._listener.node, self._listener)
        self._workers = [self._employ(b"shift%d:%d" % (number, at)) for at in range(_WORKERS)]

    def supply(self) -> None:
        world, rng = self._world, self._rng
        world.command((b"SET", self._news, b"x"), None, lambda _: None)
        soon_us = rng.choice((_AT_ONCE_MS, _SOON_MS)) * MS
        for _ in range(rng.randint(1, _WORKERS)):
            world.scheduler.after(rng.randrange(soon_us), self._push)
        world.scheduler.after(2 * _SOON_MS * MS, self._publish)

    def _employ(self, own: bytes) -> _Worker:
        rng = self._rng
        wait_ms = rng.choice((0, rng.randint(1, _SOON_MS)))  # 0: for ever
        words = {b"own": own, b"wait": b"%.3f" % (wait_ms / 1000)}
        request = self._request(rng.choice(_WAITS), words)
        worker = _Worker(self._world, request, own, rng.choice(self._nodes), wait_ms)
        if rng.random() < _LEAVES:
            self._world.scheduler.after(rng.randrange(_SOON_MS * MS), worker.leave)
        return worker

    def _push(self) -> None:
        words = {b"both": _BOTH, b"move": _MOVE, b"other": b"shift%d:other" % self._number}
        request = self._request(self._rng.choice(_PUSHES), words)
        pushed = self._pushed

        def told(reply: Reply) -> None:
            if not isinstance(reply, ErrorReply):  # else a busy node has taken nothing
                pushed.extend(jobs_in(request))

        self._world.command(request, None, told)

    def _publish(self) -> None:
        publish = self._listener.publish
        words = {b"news": self._news, b"publish": publish, b"script": _PUBLISH % publish}
        request = self._request(self._rng.choice(_MESSAGES), words)
        owed = self._listener.owed

        def published(reply: Reply) -> None:
            if owed is not None and not isinstance(reply, ErrorReply):
                owed.extend(jobs_in(request))

        self._world.command(request, None, published)

    def _read(self, reply: Reply) -> None:
        if reply == OK:
            request = (b"XREADGROUP", *_CREW, self._stream, b">")
            self._reader = _Worker(self._world, request, b"", self._rng.choice(self._nodes))

    def _request(self, text: bytes, words: dict[bytes, bytes]) -> Request:
        words |= self._lists
        return tuple(
            self._new_job() if word == b"job" else words.get(word, word) for word in text.split()
        )

    def _new_job(self) -> bytes:
        self._count += 1
        return b"job%d" % (self._number * _JOBS_MAX + self._count)

    def end(self) -> None:
        """What is answered from now on does not count."""
        self._pushed = self._pushed.copy()
        self._listener.end()

    @property
    def has_ended(self) -> bool:
        return self._listener.has_heard_all

    def judge(self, was_sent: Callable[[bytes], bool], *, deletes: bool = False) -> None:
        """`was_sent`: a node has told somebody of that job, who may have left by then.

        `deletes`: judge the reader of the stream, by deleting the stream.
        """
        looks = 1
        while (fault := (self._look_at_reader() if deletes else self._look(was_sent))) is not None:
            if looks == _LOOKS:
                raise fault
            looks += 1
            self._world.pause()  # what is missing may be on its way

    def _look(self, was_sent: Callable[[bytes], bool]) -> PropertyViolated | None:
        for job in self._listener.owed or ():
            if (times := self._listener.heard.count(job)) != 1:
                return PropertyViolated(HEARD, f"{job!r} is published, and heard {times} times")
        lists = (*self._lists.values(), *[worker.own for worker in self._workers])
        held = {key: jobs_in(self._world.answer_to((b"LRANGE", key, b"0", b"-1"))) for key in lists}
        there = [job for jobs in held.values() for job in jobs]
        for worker in self._workers:
            request, told = worker.request, jobs_in(tuple(worker.told))
            asked = b" ".join(request)
            ready = [key for key in self._lists.values() if key in request and held[key]]
            if worker.waits and (ready or worker.wait_ms):
                jobs = "".join(f", beside {held[key]} in {key_named(key)}" for key in ready)
                return PropertyViolated(WOKEN, f"{asked!r} still waits{jobs}", node=worker.node)
            if worker.own not in request:
                there += told
            elif worker.is_answered and told != held[worker.own]:
                what = f"{asked!r} is answered {told}, and has moved {held[worker.own]}"
                return PropertyViolated(POPPED_ONCE, what)
        counts = [(job, there.count(job)) for job in self._pushed]
        wrong = [one for one in counts if one[1] > 1]
        gone = [one for one in counts if not one[1] and not was_sent(one[0])]
        # A node that knows them from a snapshot does not know what was taken.
        untold = [
            worker
            for worker in self._workers
            if not (worker.waits or worker.has_left or worker.is_answered)
        ]
        wrong += gone if len(gone) > len(untold) else ()
        if wrong:
            what = f"jobs were told to workers or are there {wrong} times, beside {held}"
            return PropertyViolated(POPPED_ONCE, what)
        return None

    def _look_at_reader(self) -> PropertyViolated | None:
        if self._reader is not None and self._reader.waits:
            self._world.answer_to((b"DEL", self._stream))
            what = f"{self._stream!r} is deleted, and XREADGROUP still waits"
            return PropertyViolated(WOKEN, what, node=self._reader.node)
        return None


def jobs_in(reply: Reply) -> list[bytes]:
    return [word for word in words_in(reply) if word.startswith(b"job") and word[3:].isdigit()]
