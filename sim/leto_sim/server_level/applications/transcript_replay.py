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
from leto_sim.server_level.applications.transcripts import (
    ANY,
    Step,
    load_transcripts,
    parse_transcript,
)
from leto_sim.server_level.key_comparison import format_key, format_request
from leto_sim.server_level.redis_client import (
    ClientRequest,
    RequestSource,
    flatten_reply,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import ReplyChecker, RequestOutcome

REPLIES_MATCH_REDIS: Final = "clients are answered as redis-server answers them"
INVALIDATED_IN_TIME: Final = "a client with a cache is told before it shows an old value"
WATCH_DETECTS_CHANGES: Final = "a transaction is done only if what its client watches is as it was"

FLUSHABLE_DATABASE: Final = b"4"
"""A database with a single client. Other databases keep what a bug may leave, for the last checks."""

_STEPS_MAX: Final = 12  # at once
_ALL_STEPS: Final = 200  # steps: more than a conversation has
_SEND_MODES: Final = 5  # to say something: the last two are the plain one
_SEND_MODES_WHEN_FAST: Final = 12
_REREAD_SHARE: Final = 0.4
_CACHE_CHECK_SHARE: Final = 0.1  # in the middle of a conversation
_DELETE_SHARE: Final = 0.5
_TRACKING_SHARE: Final = 0.5
_TRACKING_OPTIONS: Final = ((), (), (b"BCAST",))
_TTL_MS: Final = b"30"  # of what is to expire
_EXPIRING: Final = ((b"PEXPIRE",), (b"SET", b"other", b"PX"))
_SET_BACK_MS: Final = 3_000  # more is left of it only if the log's time was set back
_WATCH_ABORTED: Final = ErrorReply("BUSY something that is watched has changed")
_NOOP_TRANSACTION: Final = ((b"MULTI",), (b"PERSIST", b"nothing"), (b"EXEC",))
_REQUESTS_PER_WATCHED_STEP: Final = 2 + len(
    _NOOP_TRANSACTION
)  # requests for a step that must be noticed by WATCH
_LIBRARY: Final = b"""#!lua name=said
redis.register_function('say', function(keys, words) return redis.call(unpack(words)) end)"""
_SCRIPT: Final = b"return redis.call(unpack(ARGV))"
_SHA: Final = sha1(_SCRIPT).hexdigest().encode()  # noqa: S324 - Redis's
_SCRIPT_CALLS: Final = ((b"EVAL", _SCRIPT), (b"EVALSHA", _SHA), (b"FCALL", b"say"))


@attrs.define(eq=False, slots=False)
class TranscriptReplay:
    """`number` says which it begins with, and every `stride`th follows."""

    _transcript_index: int
    _stride: int
    database: bytes
    _reply_checker: ReplyChecker
    _now_ms: Callable[[], int]
    is_busy: bool = False  # one of its clients waits for answers
    steps_done: int = 0  # steps
    started_count: int = 0
    has_library: bool = False
    may_be_flushed: bool = False  # at any time from now on
    unknown_count: int = 0  # how often the outcome of a step was unknown
    _final_reads: Sequence[Request] = ()
    _last_writes: dict[bytes, str] = attrs.Factory(dict)  # by key, for messages

    def __attrs_post_init__(self) -> None:
        self.start_next()

    def can_start(self) -> bool:
        """Whether all that is to expire has done so; the next one has other keys if that takes long."""
        now_ms = self._now_ms()
        if now_ms + _SET_BACK_MS < self._until_ms:
            self.restart_with_new_keys()
        return now_ms >= self._until_ms

    @property
    def may_have_lost_data(self) -> bool:
        """What was done may be gone, with a quorum or by a late FLUSHDB."""
        return self._reply_checker.has_forced_recovery or self.may_be_flushed

    def start_next(self, until_ms: int = 0) -> None:
        """The next one, about the same keys: by then they have expired."""
        known, self._until_ms = load_transcripts(), until_ms
        self.started_count += 1
        self._transcript_index += self._stride
        prefix = b"%b:%d:" % (self.database, self.unknown_count)
        self.steps, self.position = (
            parse_transcript(known[self._transcript_index % len(known)], prefix),
            0,
        )
        # At last it is said which keys there are, and how each is held.
        self.final_reads_position = max(
            at for at, one in enumerate(self.steps) if one.name == b"EXISTS"
        )
        self.keys = self.steps[self.final_reads_position].request[1:]
        last = [
            step.request for step in self.steps[self.final_reads_position :] if step.is_cacheable
        ]
        self.expiring_reads, self._final_reads = self._final_reads, last  # what is there until then

    def restart_with_new_keys(self) -> None:
        """What was asked may be done at any time: the next one is about other keys."""
        self.unknown_count += 1
        self.start_next()

    def check_replies(
        self, steps: Sequence[Step], replies: Sequence[Reply], how: str
    ) -> Sequence[Step]:
        """The steps that are done; `how` says in which way they were sent, and to which node."""
        done = next(
            (at for at, reply in enumerate(replies) if not _was_executed(reply)), len(steps)
        )
        for step, reply in zip(steps[:done], replies, strict=False):
            said = f"{format_request(step.request)!r} {how}"
            keys = [word for word in step.request if word in self.keys]
            if not step.accepts(reply):
                what = f"{said} is answered {reply!r}; Redis says {step.reply!r}"
                for key in keys:
                    last = self._last_writes.get(key, "none")
                    what += f". The last write to {format_key(key, int(self.database))} was {last}"
                raise PropertyViolated(REPLIES_MATCH_REDIS, what)
            self._last_writes |= dict.fromkeys(() if step.is_read else keys, said)
        self.position += done
        self.steps_done += done
        rest = zip(steps[done:], replies[done:], strict=True)
        if not all(
            step.is_read or request_outcome_of(reply) is RequestOutcome.REJECTED
            for step, reply in rest
        ):
            self.restart_with_new_keys()
        return steps[:done]


@attrs.define(eq=False)
class TranscriptRequests(RequestSource):
    """One client's part in a conversation."""

    _name: str
    _replay: TranscriptReplay
    _rng: Random
    _is_hurried: bool = False  # since nothing disturbs the nodes
    _address: str = ""
    _is_set_up: bool = False  # its connection is in the database
    _is_tracked: bool = False  # it is told when what it has read changes
    _watch_generation: int | None = (
        None  # what has expired by now, unless `unknown_count` has changed
    )
    _cache: dict[Request, Reply] = attrs.Factory(dict)  # reads, and what they would say
    _invalidated_keys: dict[bytes, None] = attrs.Factory(dict)  # keys, while it waits for an answer

    def connected(self, address: str) -> None:
        self._address, self._is_set_up, self._watch_generation = address, False, None
        self._cache.clear()

    def on_push(self, news: Reply) -> None:
        match news:
            case Push(members=(_, None)):  # any key may have changed
                self._invalidated_keys |= dict.fromkeys(self._replay.keys)
                self._cache.clear()
            case Push(members=(_, tuple(told))):
                changed = strings_in(told)
                self._invalidated_keys |= dict.fromkeys(changed)
                self._invalidate(changed)
            case _:
                pass

    def _invalidate(self, words: Sequence[bytes]) -> None:
        for request in [one for one in self._cache if not set(one).isdisjoint(words)]:
            del self._cache[request]

    def __call__(self) -> Sequence[ClientRequest]:
        conversation = self._replay
        if conversation.is_busy or conversation.may_have_lost_data:
            return ()
        self._invalidated_keys.clear()
        if not conversation.can_start():
            return self._cache_expiring_keys() if self._is_tracked and self._is_set_up else ()
        if not self._is_set_up:
            return self._set_up_connection()
        if self._watch_generation == conversation.unknown_count:
            return self._pipeline(_NOOP_TRANSACTION, self._check_watch_aborted)
        if self._cache and self._rng.random() < (
            _CACHE_CHECK_SHARE if conversation.position else _REREAD_SHARE
        ):
            kept = self._rng.choice(list(self._cache))  # no invalidation has come for this read
            return self._pipeline([kept], lambda replies: self._check_cached(kept, replies[0]))
        if conversation.position == len(conversation.steps) and self._rng.random() < _REREAD_SHARE:
            conversation.position = conversation.final_reads_position
        steps_max = _ALL_STEPS if self._is_hurried else self._rng.randint(1, _STEPS_MAX)
        steps = conversation.steps[conversation.position :][:steps_max]
        return self._send_steps(steps) if steps else self._clean_up_keys()

    def _pipeline(
        self, requests: Sequence[Request], answered: Callable[[Sequence[Reply]], object]
    ) -> Sequence[ClientRequest]:
        replies: list[Reply] = []
        self._replay.is_busy = True

        def heard(reply: Reply) -> None:
            replies.append(reply)
            if len(replies) == len(requests):
                self._replay.is_busy = False
                if not self._replay.may_have_lost_data:
                    answered(replies)

        return [ClientRequest(request, heard) for request in requests]

    def _set_up_connection(self) -> Sequence[ClientRequest]:
        conversation = self._replay
        self._is_tracked = (
            self._rng.random() < _TRACKING_SHARE or conversation.database == FLUSHABLE_DATABASE
        )
        hello = (b"HELLO", b"3" if self._is_tracked else b"2")
        requests: list[Request] = [hello, (b"SELECT", conversation.database)]
        if self._is_tracked:
            requests.append((b"CLIENT", b"TRACKING", b"ON", *self._rng.choice(_TRACKING_OPTIONS)))
        if not conversation.has_library:
            requests += (b"FUNCTION", b"LOAD", b"REPLACE", _LIBRARY), (b"SCRIPT", b"LOAD", _SCRIPT)

        def introduced(replies: Sequence[Reply]) -> None:
            self._is_set_up = not any(isinstance(reply, ErrorReply) for reply in replies)
            conversation.has_library |= self._is_set_up

        return self._pipeline(requests, introduced)

    def _send_steps(self, steps: Sequence[Step]) -> Sequence[ClientRequest]:
        requests, keys = [step.request for step in steps], self._replay.keys

        def heard(replies: Sequence[Reply], way: str = "alone") -> Sequence[Step]:
            done = self._replay.check_replies(steps, replies, f"({way}, at {self._address})")
            if self._is_tracked:
                self._update_cache(done)
            return done

        def watched(replies: Sequence[Reply]) -> None:
            _, *replies = replies
            for nth, step in enumerate(heard(replies[1::_REQUESTS_PER_WATCHED_STEP])):
                watching, _, *told = replies[nth * _REQUESTS_PER_WATCHED_STEP :][
                    :_REQUESTS_PER_WATCHED_STEP
                ]
                has_passed_barrier = (
                    step.modifies_key and step.reply != ANY
                )  # else chance or time decides
                if has_passed_barrier and watching == OK and isinstance(told[-1], tuple):
                    what = f"{b' '.join(step.request)!r} is not noticed by WATCH"
                    raise PropertyViolated(WATCH_DETECTS_CHANGES, what)

        def transacted(replies: Sequence[Reply]) -> None:
            told = replies[-1]
            heard(
                told if isinstance(told, tuple) else [told or _WATCH_ABORTED] * len(steps),
                "in MULTI",
            )

        is_orderly = not any(isinstance(step.reply, ErrorReply) for step in steps)
        match self._rng.randrange(_SEND_MODES_WHEN_FAST if self._is_hurried else _SEND_MODES):
            case 0 if is_orderly:
                return self._pipeline([(b"MULTI",), *requests, (b"EXEC",)], transacted)
            case 1 if is_orderly and all(step.is_scriptable for step in steps):
                call = (*self._rng.choice(_SCRIPT_CALLS), b"%d" % len(keys), *keys)
                scripts = [(*call, *request) for request in requests]
                return self._pipeline(scripts, lambda replies: heard(replies, "in a script"))
            case 2:
                watch = (b"WATCH", *keys)
                around = [
                    one for request in requests for one in (watch, request, *_NOOP_TRANSACTION)
                ]
                # What is watched already is not looked at again.
                return self._pipeline([(b"UNWATCH",), *around], watched)
            case _:
                return self._pipeline(requests, heard)

    def _update_cache(self, steps: Sequence[Step]) -> None:
        for step in steps:
            if not step.is_read:
                self._invalidate(step.request)  # it knows what it has changed itself
            elif step.is_cacheable and not self._invalidated_keys.keys() & step.request:
                self._check_cached(step.request, step.reply)
                self._cache[step.request] = step.reply

    def _cache_expiring_keys(self) -> Sequence[ClientRequest]:
        """Read what is about to expire, so as to be told when it does."""
        requests = [one for one in self._replay.expiring_reads if one not in self._cache]

        def heard(replies: Sequence[Reply]) -> None:
            for request, reply in zip(requests, replies, strict=True):
                if _was_executed(reply) and not self._invalidated_keys.keys() & request:
                    self._cache[request] = reply

        return self._pipeline(requests, heard) if requests else ()

    def _check_cached(self, request: Request, reply: Reply) -> None:
        if request not in self._cache or not _was_executed(reply):
            return
        kept = self._cache[request]
        if not Step(request, kept).accepts(reply):
            what = f"{self._name} still has {kept!r} for {b' '.join(request)!r}"
            what += f", which is {reply!r} by now; no invalidation has come"
            raise PropertyViolated(INVALIDATED_IN_TIME, what)

    def _clean_up_keys(self) -> Sequence[ClientRequest]:
        keys = self._replay.keys
        self._replay.final_reads_position = len(self._replay.steps)  # never again
        if self._rng.random() < _DELETE_SHARE:
            if self._replay.database == FLUSHABLE_DATABASE:
                return self._pipeline([(b"FLUSHDB",)], self._on_flush_replies)
            return self._pipeline([(b"UNLINK", *keys)], self._on_cleanup_replies)
        name, *words = self._rng.choice(_EXPIRING)
        ends = [(name, key, *words, _TTL_MS) for key in keys]
        times = [(b"PEXPIRETIME", key) for key in keys]
        return self._pipeline(
            [(b"UNWATCH",), *ends, (b"WATCH", *keys), *times], self._on_cleanup_replies
        )

    def _on_flush_replies(self, replies: Sequence[Reply]) -> None:
        self._replay.may_be_flushed = request_outcome_of(replies[0]) is RequestOutcome.UNKNOWN
        self._on_cleanup_replies(replies)

    def _on_cleanup_replies(self, replies: Sequence[Reply]) -> None:
        """A reply to UNLINK or FLUSHDB; or at last the times at which keys expire, if they are there."""
        if any(request_outcome_of(reply) is RequestOutcome.UNKNOWN for reply in replies):
            self._replay.restart_with_new_keys()
            return
        if not all(map(_was_executed, replies)):
            return  # it is tried again
        times = [time for time in replies[-len(self._replay.keys) :] if isinstance(time, int)]
        if len(replies) > 1 and max(times) > 0:
            self._watch_generation = self._replay.unknown_count
            self._replay.start_next(max(times))
        else:
            self._watch_generation = None
            self._replay.start_next()

    def _check_watch_aborted(self, replies: Sequence[Reply]) -> None:
        self._watch_generation = None
        if isinstance(replies[-1], tuple):
            raise PropertyViolated(
                WATCH_DETECTS_CHANGES, "WATCH does not notice that keys have expired"
            )


def _was_executed(reply: Reply) -> bool:
    """A script may have caught that one of its commands was refused, since something was full."""
    return all(
        request_outcome_of(one) is RequestOutcome.ACKNOWLEDGED for one in flatten_reply(reply)
    )
