"""Simulated Redis clients that replay transcripts (sessions recorded from redis-server), and expect
the same replies. A step is one request of a transcript, with its recorded reply. Calling a client
returns its next pipeline of requests.

Several clients at different nodes share one transcript and take turns to send its next steps:
directly, in a transaction, under WATCH or in scripts. The resulting keys are read again, and then
deleted or expired. The next transcript reuses the keys, and so detects any leftovers.
"""

from collections.abc import Callable, Sequence
from hashlib import sha1
from random import Random
from typing import Final

import attrs

from leto.resp import OK, ErrorReply, Push, Reply, Request
from leto_sim.server_level.key_comparison import format_key, format_request
from leto_sim.server_level.redis_client import (
    ClientRequest,
    RequestSource,
    flatten_reply,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import ReplyChecker, RequestOutcome
from leto_sim.walks.kv.transcripts import (
    ANY,
    Step,
    load_transcripts,
    parse_transcript,
)
from leto_sim.world.result import PropertyViolated

REPLIES_MATCH_REDIS: Final = "clients are answered as redis-server answers them"
INVALIDATED_IN_TIME: Final = "a client with a cache is told before it shows an old value"
WATCH_DETECTS_CHANGES: Final = "a transaction is done only if what its client watches is as it was"

FLUSHABLE_DATABASE: Final = b"4"
"""A database with a single client. The others are never flushed, so the final checks see all keys.
"""

_STEPS_MAX: Final = 12  # per pipeline
_ALL_STEPS: Final = 200  # more steps than any transcript has
_SEND_MODES: Final = 5  # ways to send steps; all but the first three send them directly
_SEND_MODES_WITHOUT_FAULTS: Final = 12
_REREAD_SHARE: Final = 0.4
_CACHE_CHECK_SHARE: Final = 0.1  # probability of checking a cached read during a transcript
_DELETE_SHARE: Final = 0.5
_TRACKING_SHARE: Final = 0.5
_TRACKING_OPTIONS: Final = ((), (), (b"BCAST",))
_TTL_MS: Final = b"30"  # the TTL of keys that are cleaned up by expiry
_EXPIRING: Final = ((b"PEXPIRE",), (b"SET", b"other", b"PX"))
_CLOCK_SET_BACK_THRESHOLD_MS: Final = (
    3_000  # a longer remaining TTL means that the log's time was set back
)
_WATCH_ABORTED: Final = ErrorReply("BUSY something that is watched has changed")
_NOOP_TRANSACTION: Final = ((b"MULTI",), (b"PERSIST", b"nothing"), (b"EXEC",))
_REQUESTS_PER_WATCHED_STEP: Final = 2 + len(
    _NOOP_TRANSACTION
)  # WATCH, the step itself, and an empty transaction
_LIBRARY: Final = b"""#!lua name=said
redis.register_function('say', function(keys, words) return redis.call(unpack(words)) end)"""
_SCRIPT: Final = b"return redis.call(unpack(ARGV))"
_SHA: Final = sha1(_SCRIPT).hexdigest().encode()  # noqa: S324 - Redis uses SHA-1
_SCRIPT_CALLS: Final = ((b"EVAL", _SCRIPT), (b"EVALSHA", _SHA), (b"FCALL", b"say"))


@attrs.define(eq=False, slots=False)
class TranscriptReplay:
    """The progress through a sequence of transcripts in one database, shared by its clients.

    The sequence advances from `transcript_index` in steps of `stride`.
    """

    _transcript_index: int
    _stride: int
    database: bytes
    _reply_checker: ReplyChecker
    _now_ms: Callable[[], int]
    is_busy: bool = False  # one of the clients is waiting for replies
    steps_done: int = 0
    started_count: int = 0
    has_library: bool = False
    may_be_flushed: bool = False  # a FLUSHDB with an unknown outcome may still take effect
    key_generation: int = 0  # how often the replay has moved to new keys
    _final_reads: Sequence[Request] = ()
    _last_writes: dict[bytes, str] = attrs.Factory(dict)  # descriptions by key, for reports

    def __attrs_post_init__(self) -> None:
        """Load the first transcript."""
        self.start_next()

    def can_start(self) -> bool:
        """Return whether the previous transcript's keys have expired.

        If that would take too long because time was set back, switch to new keys.
        """
        now_ms = self._now_ms()
        if now_ms + _CLOCK_SET_BACK_THRESHOLD_MS < self._keys_expire_at_ms:
            self.restart_with_new_keys()
        return now_ms >= self._keys_expire_at_ms

    @property
    def may_have_lost_data(self) -> bool:
        """True if a forced recovery or a late FLUSHDB may have removed acknowledged writes."""
        return self._reply_checker.has_forced_recovery or self.may_be_flushed

    def start_next(self, until_ms: int = 0) -> None:
        """Load the next transcript. It reuses the keys, which have expired by `until_ms`.

        `position` is the index of the next step to send. Incrementing `key_generation` would give
        the keys a new prefix. `expiring_reads` are the previous transcript's final reads, which
        clients cache while its keys expire.
        """
        transcripts, self._keys_expire_at_ms = load_transcripts(), until_ms
        self.started_count += 1
        self._transcript_index += self._stride
        prefix = b"%b:%d:" % (self.database, self.key_generation)
        self.steps, self.position = (
            parse_transcript(transcripts[self._transcript_index % len(transcripts)], prefix),
            0,
        )
        # Each transcript ends with an EXISTS of all its keys, followed by reads of each key.
        self.final_reads_position = max(
            index for index, candidate in enumerate(self.steps) if candidate.name == b"EXISTS"
        )
        self.keys = self.steps[self.final_reads_position].request[1:]
        final_reads = [
            step.request for step in self.steps[self.final_reads_position :] if step.is_cacheable
        ]
        # Keep the previous transcript's final reads, since its keys are about to expire.
        self.expiring_reads, self._final_reads = self._final_reads, final_reads

    def restart_with_new_keys(self) -> None:
        """Start the next transcript with new keys, because a pending write may still happen."""
        self.key_generation += 1
        self.start_next()

    def check_replies(
        self, steps: Sequence[Step], replies: Sequence[Reply], context: str
    ) -> Sequence[Step]:
        """Compare replies with the transcript, advance it, and return the executed steps.

        `context` describes for reports how and where the steps were sent. If the remaining steps
        include a write that may have taken effect, restart with new keys.
        """
        executed_count = next(
            (index for index, reply in enumerate(replies) if not _was_executed(reply)), len(steps)
        )
        for step, reply in zip(steps[:executed_count], replies, strict=False):
            description = f"{format_request(step.request)!r} {context}"
            keys = [arg for arg in step.request if arg in self.keys]
            if not step.accepts(reply):
                message = f"{description} is answered {reply!r}; Redis says {step.reply!r}"
                for key in keys:
                    last_write = self._last_writes.get(key, "none")
                    message += f". The last write to {format_key(key, int(self.database))} was {last_write}"
                raise PropertyViolated(REPLIES_MATCH_REDIS, message)
            self._last_writes |= dict.fromkeys(() if step.is_read else keys, description)
        self.position += executed_count
        self.steps_done += executed_count
        unexecuted = zip(steps[executed_count:], replies[executed_count:], strict=True)
        if not all(
            step.is_read or request_outcome_of(reply) is RequestOutcome.REJECTED
            for step, reply in unexecuted
        ):
            self.restart_with_new_keys()
        return steps[:executed_count]


@attrs.define(eq=False)
class TranscriptClient(RequestSource):
    """One of the clients that take turns in a replay, with an optional client-side cache."""

    _name: str
    _replay: TranscriptReplay
    _rng: Random
    _is_hurried: bool = False  # send long pipelines, because no faults are injected
    _address: str = ""
    _is_set_up: bool = False  # the connection has selected the database
    _is_tracked: bool = False  # the connection has client tracking enabled
    _watch_generation: int | None = (
        None  # the replay's `key_generation` when this client watched expiring keys
    )
    _cache: dict[Request, Reply] = attrs.Factory(dict)  # cached replies by read request
    _invalidated_keys: dict[bytes, None] = attrs.Factory(dict)  # during the current pipeline

    def connected(self, address: str) -> None:
        """Note a new connection, which is not set up yet and has no cache or watched keys."""
        self._address, self._is_set_up, self._watch_generation = address, False, None
        self._cache.clear()

    def on_push(self, push: Reply) -> None:
        """Remove the keys of an invalidation message from the cache."""
        match push:
            case Push(members=(_, None)):  # all keys are invalidated
                self._invalidated_keys |= dict.fromkeys(self._replay.keys)
                self._cache.clear()
            case Push(members=(_, tuple(keys))):
                changed = strings_in(keys)
                self._invalidated_keys |= dict.fromkeys(changed)
                self._invalidate(changed)
            case _:
                pass

    def _invalidate(self, keys: Sequence[bytes]) -> None:
        """Drop the cached reads that mention any of `keys`."""
        for request in [cached for cached in self._cache if not set(cached).isdisjoint(keys)]:
            del self._cache[request]

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next pipeline: connection setup, a check, transcript steps or cleanup.

        Only one client of the replay sends at a time (`is_busy`). While the previous transcript's
        keys expire, a client with tracking caches them. If it watched those keys
        (`_watch_generation`), its next transaction must abort. `replay.position` is the index of
        the next step, and is sometimes moved back to repeat the transcript's final reads.
        """
        replay = self._replay
        if replay.is_busy or replay.may_have_lost_data:
            return ()
        self._invalidated_keys.clear()
        if not replay.can_start():
            return self._cache_expiring_keys() if self._is_tracked and self._is_set_up else ()
        if not self._is_set_up:
            return self._set_up_connection()
        if self._watch_generation == replay.key_generation:
            return self._begin_pipeline(_NOOP_TRANSACTION, self._check_watch_aborted)
        if self._cache and self._rng.random() < (
            _CACHE_CHECK_SHARE if replay.position else _REREAD_SHARE
        ):
            cached_read = self._rng.choice(
                list(self._cache)
            )  # not invalidated, so it must be current
            return self._begin_pipeline(
                [cached_read], lambda replies: self._check_cached(cached_read, replies[0])
            )
        if replay.position == len(replay.steps) and self._rng.random() < _REREAD_SHARE:
            replay.position = replay.final_reads_position
        steps_max = _ALL_STEPS if self._is_hurried else self._rng.randint(1, _STEPS_MAX)
        steps = replay.steps[replay.position :][:steps_max]
        return self._build_steps_pipeline(steps) if steps else self._clean_up_keys()

    def _begin_pipeline(
        self, requests: Sequence[Request], on_replies: Callable[[Sequence[Reply]], object]
    ) -> Sequence[ClientRequest]:
        """Build a pipeline that blocks the other clients, and passes its replies to a callback."""
        replies: list[Reply] = []
        self._replay.is_busy = True

        def on_reply(reply: Reply) -> None:
            """Collect a reply; after the last one, unblock the other clients and pass all on."""
            replies.append(reply)
            if len(replies) == len(requests):
                self._replay.is_busy = False
                if not self._replay.may_have_lost_data:
                    on_replies(replies)

        return [ClientRequest(request, on_reply) for request in requests]

    def _set_up_connection(self) -> Sequence[ClientRequest]:
        """Return a pipeline that selects the protocol and database, and may enable tracking."""
        replay = self._replay
        self._is_tracked = (
            self._rng.random() < _TRACKING_SHARE or replay.database == FLUSHABLE_DATABASE
        )
        hello = (b"HELLO", b"3" if self._is_tracked else b"2")
        requests: list[Request] = [hello, (b"SELECT", replay.database)]
        if self._is_tracked:
            requests.append((b"CLIENT", b"TRACKING", b"ON", *self._rng.choice(_TRACKING_OPTIONS)))
        if not replay.has_library:
            requests += (b"FUNCTION", b"LOAD", b"REPLACE", _LIBRARY), (b"SCRIPT", b"LOAD", _SCRIPT)

        def on_replies(replies: Sequence[Reply]) -> None:
            """Mark the connection as set up, and the library as loaded, if no request failed."""
            self._is_set_up = not any(isinstance(reply, ErrorReply) for reply in replies)
            replay.has_library |= self._is_set_up

        return self._begin_pipeline(requests, on_replies)

    def _build_steps_pipeline(self, steps: Sequence[Step]) -> Sequence[ClientRequest]:
        """Return a pipeline that sends steps in MULTI, in scripts, under WATCH or directly.

        Under WATCH, each step is sent between a WATCH of all keys and a transaction without effect,
        which must abort if the step modified a key. A client that `_is_hurried` sends directly more
        often.
        """
        requests, keys = [step.request for step in steps], self._replay.keys

        def check_replies(replies: Sequence[Reply], context: str = "alone") -> Sequence[Step]:
            """Compare replies with the transcript, update the cache, and return executed steps."""
            executed = self._replay.check_replies(
                steps, replies, f"({context}, at {self._address})"
            )
            if self._is_tracked:
                self._update_cache(executed)
            return executed

        def check_watched_replies(replies: Sequence[Reply]) -> None:
            """Check the steps' replies, and that each write aborted the transaction that watched
            it.
            """
            _, *replies = replies
            for step_index, step in enumerate(
                check_replies(replies[1::_REQUESTS_PER_WATCHED_STEP])
            ):
                watch_reply, _, *exec_replies = replies[step_index * _REQUESTS_PER_WATCHED_STEP :][
                    :_REQUESTS_PER_WATCHED_STEP
                ]
                must_abort = (
                    step.modifies_key and step.reply != ANY
                )  # ANY: the effect depends on randomness or time
                if must_abort and watch_reply == OK and isinstance(exec_replies[-1], tuple):
                    message = f"{b' '.join(step.request)!r} is not noticed by WATCH"
                    raise PropertyViolated(WATCH_DETECTS_CHANGES, message)

        def check_exec_reply(replies: Sequence[Reply]) -> None:
            """Check the replies inside EXEC's reply. If EXEC failed, no step counts as executed."""
            exec_reply = replies[-1]
            check_replies(
                exec_reply
                if isinstance(exec_reply, tuple)
                else [exec_reply or _WATCH_ABORTED] * len(steps),
                "in MULTI",
            )

        expects_no_errors = not any(isinstance(step.reply, ErrorReply) for step in steps)
        match self._rng.randrange(_SEND_MODES_WITHOUT_FAULTS if self._is_hurried else _SEND_MODES):
            case 0 if expects_no_errors:
                return self._begin_pipeline([(b"MULTI",), *requests, (b"EXEC",)], check_exec_reply)
            case 1 if expects_no_errors and all(step.is_scriptable for step in steps):
                script_call = (*self._rng.choice(_SCRIPT_CALLS), b"%d" % len(keys), *keys)
                scripts = [(*script_call, *request) for request in requests]
                return self._begin_pipeline(
                    scripts, lambda replies: check_replies(replies, "in a script")
                )
            case 2:
                watch = (b"WATCH", *keys)
                watched_requests = [
                    command
                    for request in requests
                    for command in (watch, request, *_NOOP_TRANSACTION)
                ]
                # Start with UNWATCH, because WATCH ignores keys that are already watched.
                return self._begin_pipeline(
                    [(b"UNWATCH",), *watched_requests], check_watched_replies
                )
            case _:
                return self._begin_pipeline(requests, check_replies)

    def _update_cache(self, steps: Sequence[Step]) -> None:
        """Check and cache the replies of executed reads, and invalidate the keys of writes.

        A read is not cached if one of its keys was invalidated while the pipeline was in flight.
        """
        for step in steps:
            if not step.is_read:
                self._invalidate(step.request)  # a client invalidates its own writes
            elif step.is_cacheable and not self._invalidated_keys.keys() & step.request:
                self._check_cached(step.request, step.reply)
                self._cache[step.request] = step.reply

    def _cache_expiring_keys(self) -> Sequence[ClientRequest]:
        """Read and cache keys that are about to expire, to check that expiry invalidates them."""
        requests = [read for read in self._replay.expiring_reads if read not in self._cache]

        def on_replies(replies: Sequence[Reply]) -> None:
            """Cache each read's reply, unless one of its keys was invalidated meanwhile."""
            for request, reply in zip(requests, replies, strict=True):
                if _was_executed(reply) and not self._invalidated_keys.keys() & request:
                    self._cache[request] = reply

        return self._begin_pipeline(requests, on_replies) if requests else ()

    def _check_cached(self, request: Request, reply: Reply) -> None:
        """Check that a fresh reply matches the cached one, if the read is still cached."""
        if request not in self._cache or not _was_executed(reply):
            return
        cached_reply = self._cache[request]
        if not Step(request, cached_reply).accepts(reply):
            message = f"{self._name} still has {cached_reply!r} for {b' '.join(request)!r}"
            message += f", which is {reply!r} by now; no invalidation has come"
            raise PropertyViolated(INVALIDATED_IN_TIME, message)

    def _clean_up_keys(self) -> Sequence[ClientRequest]:
        """Return a pipeline that deletes the transcript's keys, or expires them under WATCH."""
        keys = self._replay.keys
        self._replay.final_reads_position = len(self._replay.steps)  # prevent any more rereads
        if self._rng.random() < _DELETE_SHARE:
            if self._replay.database == FLUSHABLE_DATABASE:
                return self._begin_pipeline([(b"FLUSHDB",)], self._on_flush_replies)
            return self._begin_pipeline([(b"UNLINK", *keys)], self._on_cleanup_replies)
        name, *args = self._rng.choice(_EXPIRING)
        expire_requests = [(name, key, *args, _TTL_MS) for key in keys]
        expiry_reads = [(b"PEXPIRETIME", key) for key in keys]
        return self._begin_pipeline(
            [(b"UNWATCH",), *expire_requests, (b"WATCH", *keys), *expiry_reads],
            self._on_cleanup_replies,
        )

    def _on_flush_replies(self, replies: Sequence[Reply]) -> None:
        """Note whether the FLUSHDB may still take effect later, then finish the cleanup."""
        self._replay.may_be_flushed = request_outcome_of(replies[0]) is RequestOutcome.UNKNOWN
        self._on_cleanup_replies(replies)

    def _on_cleanup_replies(self, replies: Sequence[Reply]) -> None:
        """Start the next transcript once the cleanup has succeeded.

        `replies` is the reply to UNLINK or FLUSHDB, or ends with the expiry times of the keys. In
        the latter case the next transcript waits for the last expiry, and `_watch_generation`
        records that this client is watching the expiring keys.
        """
        if any(request_outcome_of(reply) is RequestOutcome.UNKNOWN for reply in replies):
            self._replay.restart_with_new_keys()
            return
        if not all(map(_was_executed, replies)):
            return  # the cleanup is retried
        expiry_times_ms = [
            time for time in replies[-len(self._replay.keys) :] if isinstance(time, int)
        ]
        if len(replies) > 1 and max(expiry_times_ms) > 0:
            self._watch_generation = self._replay.key_generation
            self._replay.start_next(max(expiry_times_ms))
        else:
            self._watch_generation = None
            self._replay.start_next()

    def _check_watch_aborted(self, replies: Sequence[Reply]) -> None:
        """Check that EXEC was aborted, because watched keys have expired."""
        self._watch_generation = None
        if isinstance(replies[-1], tuple):
            raise PropertyViolated(
                WATCH_DETECTS_CHANGES, "WATCH does not notice that keys have expired"
            )


def _was_executed(reply: Reply) -> bool:
    """Return whether no part of a reply is a rejection or UNKNOWN.

    Nested values count, because a script may catch and return an error for full memory or disk.
    """
    return all(
        request_outcome_of(value) is RequestOutcome.ACKNOWLEDGED for value in flatten_reply(reply)
    )
