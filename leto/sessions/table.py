"""The table of client sessions and their cached results (§6.3).

It makes retried commands execute only once. Its clock (`stamp_ms`) is the latest timestamp in the
log. A session's `waiting_from` is the lowest sequence number whose result the client still needs.
Snapshots share sessions by copy-on-write: a session from an older *generation* is copied before it
is changed.

A command is identified by its session and sequence number. It is executed when it first arrives,
and its result is cached until the client acknowledges it. A session ends when it is closed, expires
or is evicted. Only commands and their timestamps change the table, so it is identical on all nodes
at the same log index. `machine` and `leto.kv` use it.

`freeze` starts a new generation.

Invariants:
    1. A command of a session is executed at most once.
    2. Sessions are ordered by their last activity, and time never goes back, so the expired ones
       come first.
    3. An expired session is invisible, even if it has not been removed yet.
    4. A frozen table never changes.
    5. A session with an owner does not exist for other users: they can neither see nor change it.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Sequence
from enum import IntEnum
from operator import attrgetter
from typing import Final, TypeAlias

import attrs

from leto.sessions.epochs import follows_recovery, next_epoch, session_number
from leto.sessions.overlay import Overlay, fork_of

SESSION_TTL_MS: Final = 3_600_000
"""The default time after which an idle session expires. §6.3 suggests about an hour."""

SESSIONS_MAX: Final = 100_000
"""The default limit on the number of sessions."""

COMMANDS_IN_FLIGHT_MAX: Final = 1_000
"""The maximum number of cached results for one session."""

# The measured memory use of a session, and of a result apart from its bytes.
SESSION_OVERHEAD_BYTES: Final = 450
RESULT_OVERHEAD_BYTES: Final = 110


_active_ms = attrgetter("active_ms")

_SWEPT_SESSIONS_MAX: Final = 256  # for each command; takes well under 1 ms


class Verdict(IntEnum):
    """The status of a session command.

    Attributes:
        DONE: The command was executed, now or when it first arrived.
        NO_SESSION: The session does not exist or has ended. An earlier copy of the command may or
            may not have been executed.
        FORGOTTEN: The client has already acknowledged this sequence number, so no result is cached.
        TOO_MANY: The command was not executed, because the session has `COMMANDS_IN_FLIGHT_MAX`
            unacknowledged results.
        MALFORMED: The bytes are not a session command.
    """

    DONE = 0
    NO_SESSION = 1
    FORGOTTEN = 2
    TOO_MANY = 3
    MALFORMED = 4


@attrs.frozen
class Reply:
    """The reply to a session command.

    Attributes:
        verdict: The status.
        result: The command's result if the verdict is `DONE`; otherwise empty.
    """

    verdict: Verdict
    result: bytes = b""


@attrs.define
class LiveSession:
    """The state of one session. Only `SessionTable` modifies it."""

    session_id: int
    active_ms: int
    generation: int
    waiting_from: int = 1
    results: dict[int, bytes] = attrs.field(factory=dict[int, bytes])  # by sequence number
    owner: bytes | None = None  # None: every user may use the session

    def allows_user(self, user: bytes | None) -> bool:
        """Return whether this user may use the session."""
        return self.owner is None or self.owner == user

    def copy(self, generation: int) -> LiveSession:
        """Return a copy in a new generation, which can be modified without affecting snapshots."""
        return attrs.evolve(self, generation=generation, results=self.results.copy())


@attrs.frozen(kw_only=True)
class FrozenSessions:
    """An immutable, point-in-time view of a session table."""

    stamp_ms: int
    registered: int  # the number of sessions ever registered
    sessions: Sequence[LiveSession]  # shared with the table; do not modify


_Sessions: TypeAlias = OrderedDict[int, LiveSession] | Overlay[LiveSession]
_IdsByOwner: TypeAlias = dict[bytes | None, OrderedDict[int, None] | Overlay[None]]


class SessionTable:
    """The client sessions of one state machine, with the cached results of their commands.

    Sessions are ordered from least to most recently used.

    Args:
        ttl_ms: The idle time after which a session expires, in log time.
        sessions_max: The maximum number of sessions. Beyond it, the least recently used one is
            evicted.
    """

    def __init__(self, *, ttl_ms: int = SESSION_TTL_MS, sessions_max: int = SESSIONS_MAX) -> None:
        self._ttl_ms = ttl_ms
        self._sessions_max = sessions_max
        self._stamp_ms = 0
        self._registered_count = 0
        self._generation = 0
        self._sessions: _Sessions = OrderedDict()  # invariant 2
        # The ids of each owner's sessions, in the same order; None until a full table needs them.
        self._ids_by_owner: _IdsByOwner | None = None
        # Tables that `restore` has replaced, which are freed gradually.
        self._pending_free: list[OrderedDict[int, LiveSession]] = []
        self._result_count = 0
        self._result_bytes = 0
        self._owner_bytes = 0

    @property
    def stamp_ms(self) -> int:
        """The table's current time: the latest timestamp passed to `advance_time`."""
        return self._stamp_ms

    @property
    def is_recovered(self) -> bool:
        """True if the table has begun an epoch; see `leto.sessions.epochs`."""
        return follows_recovery(self._registered_count + 1)

    @property
    def count(self) -> int:
        """The number of sessions that have not expired. O(sessions), with a small constant."""
        sessions = list(self._sessions.values())
        return len(sessions) - self._expired_count(sessions)

    @property
    def memory_bytes(self) -> int:
        """The estimated memory use of the sessions and their results."""
        return (
            (len(self._sessions) + sum(map(len, self._pending_free))) * SESSION_OVERHEAD_BYTES
            + self._result_count * RESULT_OVERHEAD_BYTES
            + self._result_bytes
            + self._owner_bytes
        )

    def advance_time(self, stamp_ms: int) -> None:
        """Advance the table's time, and remove a limited number of expired sessions.

        Args:
            stamp_ms: The timestamp of the current command. It is ignored if it is in the past.
        """
        self._stamp_ms = max(self._stamp_ms, stamp_ms)  # a new leader's clock may be behind
        if isinstance(self._sessions, Overlay):
            return  # a fork frees nothing, and expired sessions are invisible anyway
        if self._pending_free:
            for _ in range(_SWEPT_SESSIONS_MAX):
                self._free_one_discarded_session()
        for _ in range(_SWEPT_SESSIONS_MAX):
            if not self._sessions or not self._is_expired(next(iter(self._sessions.values()))):
                break
            self._drop_oldest()

    def register(self, *, owner: bytes | None = None, is_fair: bool = False) -> int:
        """Open a session, evicting the least recently used one if the table is full.

        Args:
            owner: The only user who may use the session, or None to allow all users.
            is_fair: Whether to evict only among the sessions of the owner who has the most.

        Returns:
            An id that no other session has ever had.
        """
        if len(self._sessions) >= self._sessions_max:
            if is_fair and not self._is_expired(next(iter(self._sessions.values()))):
                self._remove(self._sessions[self._oldest_id_of_largest_owner()])
            else:
                self._drop_oldest()
        self._registered_count += 1
        session_id = self._registered_count
        self._add(LiveSession(session_id, self._stamp_ms, self._generation, owner=owner))
        return session_id

    def number_from(self, first_id: int, *, keeps_epoch: bool = False) -> None:
        """Give future sessions ids of at least `first_id`, leaving lower ids to another table.

        Args:
            first_id: The start of a shard's range of ids.
            keeps_epoch: Whether a table that has begun an epoch keeps its place in the new range.
        """
        if keeps_epoch and self.is_recovered:
            first_id += session_number(self._registered_count + 1)
        self._registered_count = max(self._registered_count, first_id - 1)

    def begin_epoch(self, unix_ms: int) -> int:
        """End all sessions after a recovery, and skip the ids that discarded entries may have used.

        Args:
            unix_ms: The time of the recovery.

        Returns:
            The new epoch; see `leto.sessions.epochs`.
        """
        # A shard that has opened no session yet is at the last id of the range below its own.
        next_number = session_number(self._registered_count + 1)
        epoch = next_epoch(next_number, unix_ms)
        self.restore(self._stamp_ms, self._registered_count + 1 - next_number + epoch)
        return epoch

    def close(self, session_id: int, *, user: bytes | None = None) -> Verdict:
        """Close a session, and discard its cached results.

        Args:
            session_id: The session to close.
            user: The user who sent the command.

        Returns:
            `DONE`, or `NO_SESSION` if the session is unknown, has expired or has another owner.
        """
        session = self._sessions.get(session_id)
        if session is None or not session.allows_user(user):
            return Verdict.NO_SESSION
        self._remove(session)
        return Verdict.NO_SESSION if self._is_expired(session) else Verdict.DONE

    def perform(
        self,
        session_id: int,
        number: int,
        waiting_from: int,
        do: Callable[[], bytes],
        *,
        user: bytes | None = None,
    ) -> Reply:
        """Execute a command unless it is a duplicate, and cache its result.

        Args:
            session_id: The session that the command belongs to.
            number: The command's sequence number.
            waiting_from: The lowest sequence number whose result the client still needs. The
                results before it are discarded.
            do: A function that executes the command and returns its result.
            user: The user who sent the command. If the session has another owner, the verdict is
                `NO_SESSION`.

        Returns:
            `DONE` with the new or cached result, or a verdict that says why there is none.
        """
        session = self._sessions.get(session_id)
        if session is None or self._is_expired(session) or not session.allows_user(user):
            return Reply(Verdict.NO_SESSION)
        session = self._mark_active(session)
        self._drop_acknowledged_results(session, waiting_from)
        if number in session.results:
            return Reply(Verdict.DONE, session.results[number])
        if number < session.waiting_from:
            return Reply(Verdict.FORGOTTEN)
        if len(session.results) >= COMMANDS_IN_FLIGHT_MAX:
            return Reply(Verdict.TOO_MANY)
        result = session.results[number] = do()
        self._result_count += 1
        self._result_bytes += len(result)
        return Reply(Verdict.DONE, result)

    def result_of(self, session_id: int, number: int) -> bytes:
        """Return the cached result of the command with sequence number `number` in a session.

        Raises:
            KeyError: The command was not executed, or its result has been discarded.
        """
        return self._sessions[session_id].results[number]

    # --- snapshots -----------------------------------------------------------------------

    def fork(self) -> SessionTable:
        """Return a temporary copy-on-write copy. Discard it before this table changes again."""
        fork = SessionTable(ttl_ms=self._ttl_ms, sessions_max=self._sessions_max)
        fork._stamp_ms, fork._registered_count = self._stamp_ms, self._registered_count
        fork._generation = self._generation + 1  # so it copies each session that it changes
        fork._sessions = fork_of(self._sessions)
        if self._ids_by_owner is not None:
            fork._ids_by_owner = {owner: fork_of(ids) for owner, ids in self._ids_by_owner.items()}
        return fork

    def freeze(self) -> FrozenSessions:
        """Return a point-in-time view of the live sessions, which later commands do not affect."""
        self._generation += 1
        sessions = list(self._sessions.values())
        del sessions[: self._expired_count(sessions)]
        return FrozenSessions(
            stamp_ms=self._stamp_ms, registered=self._registered_count, sessions=sessions
        )

    def clear(self) -> None:
        """Reset the table to its initial, empty state."""
        self.restore(0, 0)

    def restore(self, stamp_ms: int, registered: int) -> None:
        """Empty the table, in preparation for `restore_session` and `restore_result`.

        Args:
            stamp_ms: The table's time in the snapshot.
            registered: The number of sessions that were ever registered.
        """
        if not isinstance(self._sessions, Overlay):
            self._pending_free.append(self._sessions)
        self._sessions, self._ids_by_owner = OrderedDict(), None
        self._result_count = self._result_bytes = self._owner_bytes = 0
        self._stamp_ms = stamp_ms
        self._registered_count = registered

    def restore_session(
        self, session_id: int, active_ms: int, waiting_from: int, *, owner: bytes | None = None
    ) -> None:
        """Add a session from a snapshot. Sessions must be restored in the snapshot's order.

        Args:
            session_id: The session's id.
            active_ms: The time of its last activity.
            waiting_from: The lowest sequence number whose result the client still needs.
            owner: The only user who may use the session, or None to allow all users.
        """
        self._free_one_discarded_session()
        self._add(LiveSession(session_id, active_ms, self._generation, waiting_from, owner=owner))

    def restore_result(self, session_id: int, number: int, result: bytes) -> None:
        """Add a cached result from a snapshot.

        Args:
            session_id: A session that has already been restored.
            number: The command's sequence number.
            result: The command's result.
        """
        self._sessions[session_id].results[number] = result
        self._result_count += 1
        self._result_bytes += len(result)

    # --- internals -----------------------------------------------------------------------

    def _add(self, session: LiveSession) -> None:
        """Insert a session as the most recently used, and count the memory of its owner's name."""
        self._sessions[session.session_id] = session
        self._owner_bytes += len(session.owner or b"")
        if self._ids_by_owner is not None:
            _index_by_owner(self._ids_by_owner, session)

    def _oldest_id_of_largest_owner(self) -> int:
        """Return the least recently used session of the owner who has the most."""
        ids_by_owner = self._ids_by_owner
        if ids_by_owner is None:
            ids_by_owner = self._ids_by_owner = {}
            for session in self._sessions.values():
                _index_by_owner(ids_by_owner, session)
        # The order of the owners differs between nodes, so the ids decide a tie.
        return min([(-len(ids), next(iter(ids))) for ids in ids_by_owner.values() if ids])[1]

    def _is_expired(self, session: LiveSession) -> bool:
        return session.active_ms < self._stamp_ms - self._ttl_ms

    def _expired_count(self, sessions: Sequence[LiveSession]) -> int:
        """Return how many of `sessions` have expired. They are sorted by their last activity."""
        return bisect_left(sessions, self._stamp_ms - self._ttl_ms, key=_active_ms)

    def _mark_active(self, session: LiveSession) -> LiveSession:
        """Mark a session as most recently used and return it, copied if a snapshot shares it."""
        if session.generation != self._generation:
            session = self._sessions[session.session_id] = session.copy(self._generation)
        session.active_ms = self._stamp_ms
        self._sessions.move_to_end(session.session_id)
        if self._ids_by_owner is not None:
            self._ids_by_owner[session.owner].move_to_end(session.session_id)
        return session

    def _drop_acknowledged_results(self, session: LiveSession, waiting_from: int) -> None:
        """Advance the session's `waiting_from`, and discard the results numbered below it."""
        if waiting_from <= session.waiting_from:
            return
        session.waiting_from = waiting_from
        for sequence_number in [
            sequence_number for sequence_number in session.results if sequence_number < waiting_from
        ]:
            self._result_count -= 1
            self._result_bytes -= len(session.results.pop(sequence_number))

    def _free_one_discarded_session(self) -> None:
        """Free one session that `restore` discarded; freeing all at once would be slow."""
        if self._pending_free:
            sessions = self._pending_free[-1]
            if sessions:
                sessions.popitem()
            else:
                self._pending_free.pop()

    def _drop_oldest(self) -> None:
        """Remove the least recently used session."""
        self._remove(next(iter(self._sessions.values())))

    def _remove(self, session: LiveSession) -> None:
        """Remove a session, and subtract its results and its owner from the memory counters."""
        del self._sessions[session.session_id]
        if self._ids_by_owner is not None:
            del self._ids_by_owner[session.owner][session.session_id]
            if not self._ids_by_owner[session.owner]:
                del self._ids_by_owner[session.owner]
        self._owner_bytes -= len(session.owner or b"")
        self._result_count -= len(session.results)
        self._result_bytes -= sum(map(len, session.results.values()))


def _index_by_owner(ids_by_owner: _IdsByOwner, session: LiveSession) -> None:
    """Add a session as the most recently used one of its owner."""
    ids_by_owner.setdefault(session.owner, OrderedDict())[session.session_id] = None
