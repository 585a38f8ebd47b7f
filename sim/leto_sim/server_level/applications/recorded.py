"""Simulated clients that repeat what others have said to a redis-server, and want the same answers.

Several clients, each at a node of its own, share a conversation: whichever is free says what comes
next, alone, in a transaction, behind WATCH or in scripts. What they leave is looked at again; then it
is deleted, or expires, and the next conversation must find nothing of it.
"""

from collections.abc import Callable, Sequence
from hashlib import sha1
from random import Random
from typing import Final

import attrs

from leto.resp import OK, ErrorReply, Push, Reply, Request
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.conversations import ANY, Step, conversations, read
from leto_sim.server_level.key_comparison import in_words, key_named
from leto_sim.server_level.promises import Fate, Promises
from leto_sim.server_level.redis_client import Asking, Question, fate_of, flat, words_in

AS_REDIS: Final = "clients are answered as redis-server answers them"
TOLD_IN_TIME: Final = "a client with a cache is told before it shows an old value"
UNCHANGED: Final = "a transaction is done only if what its client watches is as it was"

FLUSHED: Final = b"4"
"""A database with a single client. Other databases keep what a bug may leave, for the last checks."""

_STEPS_MAX: Final = 12  # at once
_WHOLE: Final = 200  # steps: more than a conversation has
_WAYS: Final = 5  # to say something: the last two are the plain one
_WAYS_IN_HURRY: Final = 12
_LOOKED_AT_AGAIN: Final = 0.4
_KEPT_ASKED: Final = 0.1  # in the middle of a conversation
_DELETED: Final = 0.5
_TRACKED: Final = 0.5
_TRACKING: Final = ((), (), (b"BCAST",))
_LIFE_MS: Final = b"30"  # of what is to expire
_EXPIRING: Final = ((b"PEXPIRE",), (b"SET", b"other", b"PX"))
_SET_BACK_MS: Final = 3_000  # more is left of it only if the log's time was set back
_NOT_DONE: Final = ErrorReply("BUSY something that is watched has changed")
_NOTHING: Final = ((b"MULTI",), (b"PERSIST", b"nothing"), (b"EXEC",))
_AROUND: Final = 2 + len(_NOTHING)  # requests for a step that must be noticed by WATCH
_LIBRARY: Final = b"""#!lua name=said
redis.register_function('say', function(keys, words) return redis.call(unpack(words)) end)"""
_SCRIPT: Final = b"return redis.call(unpack(ARGV))"
_SHA: Final = sha1(_SCRIPT).hexdigest().encode()  # noqa: S324 - Redis's
_CALLS: Final = ((b"EVAL", _SCRIPT), (b"EVALSHA", _SHA), (b"FCALL", b"say"))


@attrs.define(eq=False, slots=False)
class Conversation:
    """`number` says which it begins with, and every `stride`th follows."""

    _number: int
    _stride: int
    database: bytes
    _promises: Promises
    _now_ms: Callable[[], int]
    is_busy: bool = False  # one of its clients waits for answers
    done: int = 0  # steps
    begun: int = 0
    has_library: bool = False
    may_be_flushed: bool = False  # at any time from now on
    lost: int = 0  # how often the outcome of a step was unknown
    _looks: Sequence[Request] = ()
    _last_writes: dict[bytes, str] = attrs.Factory(dict)  # by key, for messages

    def __attrs_post_init__(self) -> None:
        self.begin()

    def may_begin(self) -> bool:
        """Whether all that is to expire has done so; the next one has other keys if that takes long."""
        now_ms = self._now_ms()
        if now_ms + _SET_BACK_MS < self._until_ms:
            self.lose_track()
        return now_ms >= self._until_ms

    @property
    def is_void(self) -> bool:
        """What was done may be gone, with a quorum or by a late FLUSHDB."""
        return self._promises.has_forced or self.may_be_flushed

    def begin(self, until_ms: int = 0) -> None:
        """The next one, about the same keys: by then they have expired."""
        known, self._until_ms = conversations(), until_ms
        self.begun += 1
        self._number += self._stride
        prefix = b"%b:%d:" % (self.database, self.lost)
        self.steps, self.at = read(known[self._number % len(known)], prefix), 0
        # At last it is said which keys there are, and how each is held.
        self.looks_at = max(at for at, one in enumerate(self.steps) if one.name == b"EXISTS")
        self.keys = self.steps[self.looks_at].request[1:]
        last = [step.request for step in self.steps[self.looks_at :] if step.is_lasting]
        self.fading, self._looks = self._looks, last  # what is there until then

    def lose_track(self) -> None:
        """What was asked may be done at any time: the next one is about other keys."""
        self.lost += 1
        self.begin()

    def heard(self, steps: Sequence[Step], replies: Sequence[Reply], how: str) -> Sequence[Step]:
        """The steps that are done; `how` says in which way they were sent, and to which node."""
        done = next((at for at, reply in enumerate(replies) if not _is_done(reply)), len(steps))
        for step, reply in zip(steps[:done], replies, strict=False):
            said = f"{in_words(step.request)!r} {how}"
            keys = [word for word in step.request if word in self.keys]
            if not step.accepts(reply):
                what = f"{said} is answered {reply!r}; Redis says {step.reply!r}"
                for key in keys:
                    last = self._last_writes.get(key, "none")
                    what += f". The last write to {key_named(key, int(self.database))} was {last}"
                raise PropertyViolated(AS_REDIS, what)
            self._last_writes |= dict.fromkeys(() if step.is_read else keys, said)
        self.at += done
        self.done += done
        rest = zip(steps[done:], replies[done:], strict=True)
        if not all(step.is_read or fate_of(reply) is Fate.REFUSED for step, reply in rest):
            self.lose_track()
        return steps[:done]


@attrs.define(eq=False)
class RecordedRequests(Asking):
    """One client's part in a conversation."""

    _name: str
    _conversation: Conversation
    _rng: Random
    _is_hurried: bool = False  # since nothing disturbs the nodes
    _address: str = ""
    _is_known: bool = False  # its connection is in the database
    _is_tracked: bool = False  # it is told when what it has read changes
    _watches: int | None = None  # what has expired by now, unless `lost` has changed
    _kept: dict[Request, Reply] = attrs.Factory(dict)  # reads, and what they would say
    _changed: dict[bytes, None] = attrs.Factory(dict)  # keys, while it waits for an answer

    def connected(self, address: str) -> None:
        self._address, self._is_known, self._watches = address, False, None
        self._kept.clear()

    def told(self, news: Reply) -> None:
        match news:
            case Push(members=(_, None)):  # any key may have changed
                self._changed |= dict.fromkeys(self._conversation.keys)
                self._kept.clear()
            case Push(members=(_, tuple(told))):
                changed = words_in(told)
                self._changed |= dict.fromkeys(changed)
                self._forget(changed)
            case _:
                pass

    def _forget(self, words: Sequence[bytes]) -> None:
        for request in [one for one in self._kept if not set(one).isdisjoint(words)]:
            del self._kept[request]

    def __call__(self) -> Sequence[Question]:
        conversation = self._conversation
        if conversation.is_busy or conversation.is_void:
            return ()
        self._changed.clear()
        if not conversation.may_begin():
            return self._keep_fading() if self._is_tracked and self._is_known else ()
        if not self._is_known:
            return self._introduce()
        if self._watches == conversation.lost:
            return self._ask(_NOTHING, self._has_watched)
        if self._kept and self._rng.random() < (
            _KEPT_ASKED if conversation.at else _LOOKED_AT_AGAIN
        ):
            kept = self._rng.choice(list(self._kept))  # no invalidation has come for this read
            return self._ask([kept], lambda replies: self._compare(kept, replies[0]))
        if conversation.at == len(conversation.steps) and self._rng.random() < _LOOKED_AT_AGAIN:
            conversation.at = conversation.looks_at
        steps_max = _WHOLE if self._is_hurried else self._rng.randint(1, _STEPS_MAX)
        steps = conversation.steps[conversation.at :][:steps_max]
        return self._say(steps) if steps else self._clear_away()

    def _ask(
        self, requests: Sequence[Request], answered: Callable[[Sequence[Reply]], object]
    ) -> Sequence[Question]:
        replies: list[Reply] = []
        self._conversation.is_busy = True

        def heard(reply: Reply) -> None:
            replies.append(reply)
            if len(replies) == len(requests):
                self._conversation.is_busy = False
                if not self._conversation.is_void:
                    answered(replies)

        return [Question(request, heard) for request in requests]

    def _introduce(self) -> Sequence[Question]:
        conversation = self._conversation
        self._is_tracked = self._rng.random() < _TRACKED or conversation.database == FLUSHED
        hello = (b"HELLO", b"3" if self._is_tracked else b"2")
        requests: list[Request] = [hello, (b"SELECT", conversation.database)]
        if self._is_tracked:
            requests.append((b"CLIENT", b"TRACKING", b"ON", *self._rng.choice(_TRACKING)))
        if not conversation.has_library:
            requests += (b"FUNCTION", b"LOAD", b"REPLACE", _LIBRARY), (b"SCRIPT", b"LOAD", _SCRIPT)

        def introduced(replies: Sequence[Reply]) -> None:
            self._is_known = not any(isinstance(reply, ErrorReply) for reply in replies)
            conversation.has_library |= self._is_known

        return self._ask(requests, introduced)

    def _say(self, steps: Sequence[Step]) -> Sequence[Question]:
        requests, keys = [step.request for step in steps], self._conversation.keys

        def heard(replies: Sequence[Reply], way: str = "alone") -> Sequence[Step]:
            done = self._conversation.heard(steps, replies, f"({way}, at {self._address})")
            if self._is_tracked:
                self._keep(done)
            return done

        def watched(replies: Sequence[Reply]) -> None:
            _, *replies = replies
            for nth, step in enumerate(heard(replies[1::_AROUND])):
                watching, _, *told = replies[nth * _AROUND :][:_AROUND]
                is_sure = step.touches and step.reply != ANY  # else chance or time decides
                if is_sure and watching == OK and isinstance(told[-1], tuple):
                    what = f"{b' '.join(step.request)!r} is not noticed by WATCH"
                    raise PropertyViolated(UNCHANGED, what)

        def transacted(replies: Sequence[Reply]) -> None:
            told = replies[-1]
            heard(told if isinstance(told, tuple) else [told or _NOT_DONE] * len(steps), "in MULTI")

        is_orderly = not any(isinstance(step.reply, ErrorReply) for step in steps)
        match self._rng.randrange(_WAYS_IN_HURRY if self._is_hurried else _WAYS):
            case 0 if is_orderly:
                return self._ask([(b"MULTI",), *requests, (b"EXEC",)], transacted)
            case 1 if is_orderly and all(step.is_for_scripts for step in steps):
                call = (*self._rng.choice(_CALLS), b"%d" % len(keys), *keys)
                scripts = [(*call, *request) for request in requests]
                return self._ask(scripts, lambda replies: heard(replies, "in a script"))
            case 2:
                watch = (b"WATCH", *keys)
                around = [one for request in requests for one in (watch, request, *_NOTHING)]
                # What is watched already is not looked at again.
                return self._ask([(b"UNWATCH",), *around], watched)
            case _:
                return self._ask(requests, heard)

    def _keep(self, steps: Sequence[Step]) -> None:
        for step in steps:
            if not step.is_read:
                self._forget(step.request)  # it knows what it has changed itself
            elif step.is_lasting and not self._changed.keys() & step.request:
                self._compare(step.request, step.reply)
                self._kept[step.request] = step.reply

    def _keep_fading(self) -> Sequence[Question]:
        """Read what is about to expire, so as to be told when it does."""
        requests = [one for one in self._conversation.fading if one not in self._kept]

        def heard(replies: Sequence[Reply]) -> None:
            for request, reply in zip(requests, replies, strict=True):
                if _is_done(reply) and not self._changed.keys() & request:
                    self._kept[request] = reply

        return self._ask(requests, heard) if requests else ()

    def _compare(self, request: Request, reply: Reply) -> None:
        if request not in self._kept or not _is_done(reply):
            return
        kept = self._kept[request]
        if not Step(request, kept).accepts(reply):
            what = f"{self._name} still has {kept!r} for {b' '.join(request)!r}"
            what += f", which is {reply!r} by now; no invalidation has come"
            raise PropertyViolated(TOLD_IN_TIME, what)

    def _clear_away(self) -> Sequence[Question]:
        keys = self._conversation.keys
        self._conversation.looks_at = len(self._conversation.steps)  # never again
        if self._rng.random() < _DELETED:
            if self._conversation.database == FLUSHED:
                return self._ask([(b"FLUSHDB",)], self._flushed)
            return self._ask([(b"UNLINK", *keys)], self._cleared)
        name, *words = self._rng.choice(_EXPIRING)
        ends = [(name, key, *words, _LIFE_MS) for key in keys]
        times = [(b"PEXPIRETIME", key) for key in keys]
        return self._ask([(b"UNWATCH",), *ends, (b"WATCH", *keys), *times], self._cleared)

    def _flushed(self, replies: Sequence[Reply]) -> None:
        self._conversation.may_be_flushed = fate_of(replies[0]) is Fate.UNKNOWN
        self._cleared(replies)

    def _cleared(self, replies: Sequence[Reply]) -> None:
        """A reply to UNLINK or FLUSHDB; or at last the times at which keys expire, if they are there."""
        if any(fate_of(reply) is Fate.UNKNOWN for reply in replies):
            self._conversation.lose_track()
            return
        if not all(map(_is_done, replies)):
            return  # it is tried again
        times = [time for time in replies[-len(self._conversation.keys) :] if isinstance(time, int)]
        if len(replies) > 1 and max(times) > 0:
            self._watches = self._conversation.lost
            self._conversation.begin(max(times))
        else:
            self._watches = None
            self._conversation.begin()

    def _has_watched(self, replies: Sequence[Reply]) -> None:
        self._watches = None
        if isinstance(replies[-1], tuple):
            raise PropertyViolated(UNCHANGED, "WATCH does not notice that keys have expired")


def _is_done(reply: Reply) -> bool:
    """A script may have caught that one of its commands was refused, since something was full."""
    return all(fate_of(one) is Fate.ACKNOWLEDGED for one in flat(reply))
