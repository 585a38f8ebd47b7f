"""The synchronization of users, functions and settings between the shards.

`leto.kv.sharding.shared_state` explains the versions, and the role of the *owner*. Any node can
synchronize the shards, also at the same time as others, because a shard adopts only newer versions.
The node that serves a change does so (`leto.server.sharding.shared_changes`), and so does a leader
that learns by gossip that the shards differ. It sends these requests:

    RAFT SHARED GET            return the shard's copy
    RAFT SHARED STAMP          to the owner: give the copy a new version, and return it
    RAFT SHARED ADOPT state    replace the shard's copy, if `state` is newer

Invariants:
    1. The owner stamps only after it has adopted the newest version of the shards that answer. An
       owner that was restored stamps only after all shards have answered, so that no deleted user
       returns.
    2. Shards that have never shared their state start to do so only when their copies are equal.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias, TypeVar

import attrs

from leto.kv import KeyValueMachine
from leto.kv.acl import parse_stored_user
from leto.kv.eviction import EVICTION_DEFAULTS, parse_eviction_parameter
from leto.kv.lua.sandbox import strip_shebang
from leto.kv.sharding.shared_state import (
    ADOPT,
    STAMP,
    SharedState,
    adopt_command,
    decode_shared_state,
    stamp_command,
)
from leto.levels import SHARED_STATE_LEVEL
from leto.resp import OK, RESP2, ErrorReply, Protocol, Reply, Request, Simple, decode_reply
from leto.server.clients.connections import ClientConnection
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import PendingAdminReply
from leto.server.sharding.calls import ProxyRequest, ShardCall, call_in_parallel
from leto.server.sharding.routes import ConnectionPool, Routes

OWNER_SLOT: Final = 0

_RAFT_SHARED: Final = (b"RAFT", b"SHARED")
_GET: Final = b"GET"
_POLL_INTERVAL_US: Final = 1_000_000
_BACKOFF_MAX_US: Final = 30_000_000
_NEEDS_UPGRADE: Final = ErrorReply("ERR this shard needs RAFT UPGRADE")
_MALFORMED: Final = ErrorReply("ERR invalid RAFT SHARED request")

ResultT = TypeVar("ResultT")
_Outcome: TypeAlias = Request | bytes | Simple | ErrorReply  # a request for the log, or a reply


@attrs.frozen
class Broadcast:
    """A step of a plan: one command for several shards, which are named by their first slots.

    `preceded_by` are commands that are sent first and whose replies are dropped, such as MULTI and
    the queued commands before EXEC.
    """

    command: Request
    first_slots: Iterable[int]
    is_idempotent: bool = True  # it may be sent again after a connection has failed
    has_short_timeout: bool = (
        False  # it waits for a third of the plan's time, not for all that is left
    )
    preceded_by: Sequence[Request] = ()
    protocol: Protocol = RESP2


Plan: TypeAlias = Generator[Broadcast, dict[int, Reply], ResultT]
"""A generator that yields broadcasts, and is sent their replies by first slot."""


@attrs.frozen
class Survey:
    """The result of asking all shards for their copy of the users, functions and settings.

    The *owner* is the shard of slot 0, which alone *stamps* (assigns) new versions.

    `copies` and `failures` are keyed by each shard's first slot.
    """

    copies: dict[int, SharedState]
    failures: dict[int, Reply]
    owner_id: int
    has_own_version: bool  # this node's copy has a version, even if no shard has answered

    @property
    def newest(self) -> SharedState | None:
        """The copy with the highest version, preferably the owner's; None if no shard answered."""
        return max(self.copies.values(), key=lambda copy: copy.version.number, default=None)

    @property
    def are_all_equal(self) -> bool:
        """True if the shards that have answered have the same users, functions and settings."""
        newest = self.newest
        return newest is None or all(map(newest.has_same_contents, self.copies.values()))

    @property
    def can_synchronize(self) -> bool:
        """True if the shards share their state, or can start to do so now."""
        has_version = self.newest is not None and self.newest.version.number > 0
        return self.has_own_version or has_version or (not self.failures and self.are_all_equal)

    @property
    def is_owner_confirmed(self) -> bool:
        """True if today's owner has stamped the newest version, so that none can be newer."""
        return self.newest is not None and self.newest.version.owner_id == self.owner_id

    @property
    def blocking_failures(self) -> dict[int, Reply]:
        """The errors of the shards without which the owner must not stamp a new version."""
        if not self.is_owner_confirmed:
            return self.failures
        return {slot: error for slot, error in self.failures.items() if slot == OWNER_SLOT}


def _parse_copy(reply: Reply) -> SharedState | None:
    """Decode a shard's copy of the shared state from its reply; None if it replied otherwise."""
    return decode_shared_state(reply) if isinstance(reply, bytes) else None


def _adopt_broadcast(
    state: SharedState, first_slots: Iterable[int], *, has_short_timeout: bool = False
) -> Broadcast:
    """Build the broadcast that makes these shards adopt `state`, if it is newer than theirs."""
    return Broadcast(
        (*_RAFT_SHARED, ADOPT, state.encode()), first_slots, has_short_timeout=has_short_timeout
    )


class SharedStateSync:
    """Both ends of the synchronization: sending RAFT SHARED requests, and serving them."""

    def __init__(self, log: ReplicatedLog, machine: KeyValueMachine, routes: Routes) -> None:
        self._log = log
        self._machine = machine
        self._routes = routes
        self._gossip = routes.gossip
        self._turn = routes.host.turn
        self._timer = Timer(routes.host.timers, self._poll)
        self._is_repairing = False
        # The situation at the last repair, and when to repeat the repair if that does not change.
        self._state_at_last_repair: object = None
        self._backoff_us = _POLL_INTERVAL_US
        self._next_repair_at = self._turn.now

    @property
    def first_slots(self) -> list[int]:
        """The first slot of each shard."""
        shard_map = self._gossip.shard_map
        return [OWNER_SLOT] if shard_map is None else [row.first_slot for row in shard_map.shards]

    # --- plans ---

    def run(self, plan: Plan[ResultT], on_result: Callable[[ResultT], None]) -> None:
        """Run `plan`, a generator of broadcasts to shards, and pass its result to `on_result`.

        The replies to each broadcast are sent back into the generator. The plan has connections of
        its own, and must finish within the time that a client waits for a reply.
        """
        pool = ConnectionPool(self._routes, None, has_deadlines=True)
        plan_deadline = self._turn.now + self._routes.retry_timeout_us

        def advance(resume_plan: Callable[[], Broadcast]) -> None:
            try:
                broadcast = resume_plan()
            except StopIteration as stop:
                pool.close()
                on_result(stop.value)
                return
            first_slots, deadline = list(broadcast.first_slots), plan_deadline
            if broadcast.has_short_timeout:
                deadline = min(deadline, self._turn.now + self._routes.retry_timeout_us // 3)

            def on_replies(replies: list[bytes]) -> None:
                replies_by_slot = dict(zip(first_slots, map(decode_reply, replies), strict=True))
                advance(partial(plan.send, replies_by_slot))

            commands = [*broadcast.preceded_by, broadcast.command]
            calls = [
                [ProxyRequest(slot, commands, is_read=broadcast.is_idempotent)]
                for slot in first_slots
            ]
            if calls:
                new_call = partial(ShardCall, pool, protocol=broadcast.protocol, deadline=deadline)
                call_in_parallel(new_call, calls, on_replies)
            else:
                on_replies([])

        advance(partial(next, plan))

    def spread_newest_version(self) -> Plan[Survey]:
        """Fetch the copies of all shards, and give the newest version to those that lack it."""
        shard_map = self._gossip.shard_map
        assert shard_map is not None, "only a node that serves a shard starts a plan"
        has_own_version = self._machine.stored_shared_state.version.number > 0
        survey = Survey({}, {}, shard_map.owner_of(OWNER_SLOT).shard_id, has_own_version)
        replies = yield Broadcast((*_RAFT_SHARED, _GET), self.first_slots, has_short_timeout=True)
        for slot, reply in replies.items():
            copy = _parse_copy(reply)
            if copy is None:
                survey.failures[slot] = reply
            else:
                survey.copies[slot] = copy
        newest = survey.newest
        if newest is None:
            return survey
        outdated_slots = [
            slot
            for slot, copy in survey.copies.items()
            if copy.version.number < newest.version.number
        ]
        replies = yield _adopt_broadcast(newest, outdated_slots, has_short_timeout=True)
        for slot, reply in replies.items():
            if reply == OK:
                survey.copies[slot] = newest
            else:
                del survey.copies[slot]
                survey.failures[slot] = reply
        return survey

    def publish(self) -> Plan[tuple[SharedState | None, dict[int, Reply]]]:
        """Give the state of the owner (the shard of slot 0) a new version, and copy it to all
        others.

        Return that state, or None if the owner has not answered, and the errors by first slot.
        """
        replies = yield Broadcast((*_RAFT_SHARED, STAMP), [OWNER_SLOT])
        state = _parse_copy(replies[OWNER_SLOT])
        if state is None:
            return None, replies
        replies = yield _adopt_broadcast(state, self.first_slots[1:])
        return state, {slot: reply for slot, reply in replies.items() if reply != OK}

    # --- repairs in the background ---

    def on_shard_map_change(self) -> None:
        """Check at once whether the shards differ, since one may have been restored."""
        self._timer.set_in(0)

    def _poll(self) -> None:
        """On the leader, start a repair if the shards' users, functions or settings may differ.

        That is so if a gossiped digest differs from ours, a shard has not reported yet, or the
        current version was not assigned by the present owner (the shard of slot 0). While nothing
        changes, repairs are repeated with exponential backoff.
        """
        shard_map, remotes = self._gossip.shard_map, self._gossip.remote_shards.values()
        if shard_map is None or shard_map.own_shard is None or not remotes:
            return
        self._timer.set_in(_POLL_INTERVAL_US)
        machine = self._machine
        if (
            self._is_repairing
            or not self._log.log_clock.is_leader_clock_running
            or machine.command_level < SHARED_STATE_LEVEL
        ):
            return
        own_digests, version = machine.shared_digests(), machine.stored_shared_state.version
        remote_digests = [
            remote.report.digests for remote in remotes if remote.report and not remote.last_error
        ]
        is_owner_confirmed = version.owner_id == shard_map.owner_of(OWNER_SLOT).shard_id
        has_new_shard = any(remote.report is None and not remote.last_error for remote in remotes)
        if (
            is_owner_confirmed
            and not has_new_shard
            and remote_digests.count(own_digests) == len(remote_digests)
        ):
            return
        observed_state = shard_map.rows, version, own_digests, remote_digests
        if observed_state != self._state_at_last_repair:
            self._backoff_us = _POLL_INTERVAL_US
        elif self._turn.now < self._next_repair_at:
            return
        self._state_at_last_repair, self._is_repairing = observed_state, True
        self.run(self._repair(), self._on_repaired)

    def _repair(self) -> Plan[None]:
        """Bring all reachable shards to the same users, functions and settings.

        First spread the newest version. If they still differ, or the owner (the shard of slot 0)
        has not assigned that version, publish the owner's state, unless a required shard is
        unreachable.
        """
        survey = yield from self.spread_newest_version()
        is_settled = survey.is_owner_confirmed and survey.are_all_equal
        if survey.can_synchronize and not is_settled and not survey.blocking_failures:
            yield from self.publish()

    def _on_repaired(self, _result: None) -> None:
        """Mark the repair as finished, and double the delay before it is repeated."""
        self._is_repairing = False
        self._next_repair_at = self._turn.now + self._backoff_us
        self._backoff_us = min(2 * self._backoff_us, _BACKOFF_MAX_US)

    # --- RAFT SHARED ---

    def serve(self, connection: ClientConnection, request: Request) -> None:
        """Serve another shard's request to read (GET), version (STAMP) or replace (ADOPT) our copy.

        The request waits for a read barrier, so that it sees every earlier change.
        """
        log = self._log
        # STAMP and ADOPT append to the log, through the leader if this node is a follower.
        rejection = log.admission.check_read() or log.admission.check_write(force_forward=True)
        if rejection is not None:
            connection.reply(rejection)
            return
        pending = PendingAdminReply(connection, request, self._turn.now, errors.READ_TIMED_OUT)
        connection.add_pending(pending)
        log.deadlines.add_pending(pending)
        serve_pending = partial(self._serve_after_read_barrier, pending)
        log.reads.after_read_barrier(partial(self._routes.host.timers.call_in, 0, serve_pending))

    def _serve_after_read_barrier(self, pending: PendingAdminReply) -> None:
        """Execute a RAFT SHARED request, now that this node has applied all earlier changes."""
        outcome = self._log_request_or_reply(pending.requests[0][2:])
        if isinstance(outcome, tuple):
            self._log.batches.submit([outcome], pending.reply)
        else:
            pending.reply(outcome)

    def _log_request_or_reply(self, args: Request) -> _Outcome:
        """Decide how to serve RAFT SHARED GET, STAMP or ADOPT, given the arguments after SHARED.

        Return a request (a tuple) to append to the log, or else the immediate reply. GET returns
        this shard's copy of the shared state, STAMP gives it a new version, and ADOPT replaces it.
        """
        admission, shard_map = self._log.admission, self._machine.shard_map
        cluster_view, stored = admission.cluster_view, self._machine.stored_shared_state
        if not admission.is_state_usable or cluster_view is None or shard_map is None:
            return errors.LOADING
        if cluster_view.raft.leader is None:
            return errors.NO_LEADER
        if self._machine.command_level < SHARED_STATE_LEVEL:
            return _NEEDS_UPGRADE
        if args == (_GET,):
            return stored.load().encode()
        if args == (STAMP,) and OWNER_SLOT in shard_map.own_slots:
            return stamp_command()
        return self._plan_adoption(args[1]) if args[:-1] == (ADOPT,) else _MALFORMED

    def _plan_adoption(self, encoded_state: bytes) -> _Outcome:
        """Return the log request that adopts a copy, or the reply if it is outdated or invalid."""
        state, own_state = (
            decode_shared_state(encoded_state),
            self._machine.stored_shared_state.load(),
        )
        if state is not None and state.version.number <= own_state.version.number:
            return OK
        bytes_max = self._routes.host.settings.limits.write_bytes_max
        if len(encoded_state) > bytes_max:
            return errors.too_large(len(encoded_state), bytes_max)
        is_valid = state is not None and self._has_valid_changes(state, own_state)
        return adopt_command(state) if state is not None and is_valid else _MALFORMED

    def _has_valid_changes(self, state: SharedState, own_state: SharedState) -> bool:
        """Return whether the users, libraries and settings in `state` can be loaded."""
        load_library = partial(self._machine.sandbox.load_library, is_limited=True)
        parse_results: list[object] = [
            parse_stored_user(rules)
            for name, rules in state.users.items()
            if own_state.users.get(name) != rules
        ]
        parse_results += [
            load_library(strip_shebang(source)) if b"\n" in source else _MALFORMED
            for name, source in state.libraries.items()
            if own_state.libraries.get(name) != source
        ]
        parse_results += [
            parse_eviction_parameter(name, value)  # a `str` is the reason for rejecting it
            for name, value in state.settings.items()
            if name in EVICTION_DEFAULTS
        ]
        return not any(isinstance(result, ErrorReply | str) for result in parse_results)
