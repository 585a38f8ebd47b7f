"""Leases rest on promises, and promises are kept (§6.4.1), also by a node that has restarted.

While a leader's configuration is not committed, the promises of a quorum of the one before are
enough: no node is elected without a member of it (§4.1, §4.3).
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.raft.actions import Readable, Send
from leto.raft.entries import HardState
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Message,
    RequestVote,
    TimeoutNow,
)
from leto.raft.types import Micros, NodeId, Term
from leto_sim.checkers.configuration import ConfigurationChecker, has_quorum
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.result import PropertyViolated
from leto_sim.world.durable_log import DurableState
from leto_sim.world.time import Clock, format_duration

PROMISES_KEPT: Final = "a node that has promised a lease votes for no other leader"
LEASES_PROMISED: Final = "a lease rests on the promises of a quorum"


@attrs.frozen
class _LeasePromise:
    """To the leader of `term`; `until` is what the node's own clock shows then."""

    term: Term
    until: Micros
    lease_us: Micros
    restart_extension_us: Micros = 0  # so much longer a restart binds it: for the whole lease again


@attrs.define
class _Voter:
    clock: Clock
    started_at: Micros  # by that clock
    # The last one of each length: a restart may make it forget the long ones alone.
    promises: dict[Micros, _LeasePromise] = attrs.field(factory=dict[Micros, _LeasePromise])
    promised_until: Micros = 0  # the end of the longest
    exempt_vote: tuple[Term, NodeId | None] = (0, None)  # may be voted for all the same
    vote: tuple[Term, NodeId | None] = (0, None)
    # What acknowledging each round promises: the least of what its messages ask for, since a
    # node whose disk hangs may have ignored any.
    promises_by_round: dict[tuple[Term, int], _LeasePromise] = attrs.field(
        factory=dict[tuple[Term, int], _LeasePromise]
    )
    transferred_in_term: Term = 0  # it has asked another node to lead


@attrs.define(eq=False)
class LeaseChecker:
    _configurations: ConfigurationChecker
    _durable_states: dict[NodeId, DurableState]
    _trusts_clocks: bool
    has_seen_lease: bool = False  # there are no leases, most often
    _voters: dict[NodeId, _Voter] = attrs.Factory(dict)
    _now: Callable[[], Micros] = int  # of the world, once there is one

    def on_node_started(self, node: ObservedNode, clock: Clock, now: Callable[[], Micros]) -> None:
        self._now = now
        before = self._voters.get(node.node_id)
        voter = self._voters[node.node_id] = _Voter(clock, clock.reading_at(now()))
        if before is None:
            return
        voter.vote = before.vote
        for lease_us, promise in before.promises.items():
            lasting = promise.until - self._lost_on_restart_us(node.durable_state, lease_us)
            left_us = max(
                lasting - before.clock.reading_at(now()), 0
            )  # the clocks' rates may differ
            until, anew_us = clock.reading_at(now()) + left_us, lease_us - left_us
            voter.promises[lease_us] = attrs.evolve(
                promise, until=until, restart_extension_us=anew_us
            )
            voter.promised_until = max(voter.promised_until, until)

    # --- what voters promise -----------------------------------------------------------------

    def before_message(self, node: ObservedNode, sender: NodeId, message: Message) -> None:
        voter = self._voters[node.node_id]
        shown = voter.clock.reading_at(self._now())
        is_bound = voter.started_at < shown < voter.promised_until
        if is_bound and voter.promised_until > node.status.promised_until:
            raise _broken_promise_error(node, "has forgotten its promise", voter, shown)
        match message:
            case AppendEntries(lease_us=lease_us) if lease_us or voter.promises_by_round:
                # One that asks for nothing may repeat a round whose first word was ignored.
                self.has_seen_lease = True
                promise = _LeasePromise(message.term, shown + lease_us, lease_us)
                asked_before = voter.promises_by_round.setdefault(
                    (message.term, message.round), promise
                )
                if promise.until < asked_before.until:
                    voter.promises_by_round[message.term, message.round] = promise
            case RequestVote(is_transfer=True) if message.term >= voter.exempt_vote[0]:
                voter.exempt_vote = (message.term, sender)
            case TimeoutNow() if message.term + 1 >= voter.exempt_vote[0]:
                voter.exempt_vote = (message.term + 1, node.node_id)
            case _:
                pass

    def on_send(self, node: ObservedNode, send: Send) -> None:
        voter, message = self._voters.get(node.node_id), send.message
        if voter is None:
            return
        if type(message) is TimeoutNow:
            voter.transferred_in_term = message.term
        elif type(message) is AppendEntriesResponse and voter.promises_by_round:
            done = (message.term, message.round)
            promise = voter.promises_by_round.get(done)
            if promise is None:
                return
            known = voter.promises.get(promise.lease_us)
            if known is None or (promise.term, promise.until) > (known.term, known.until):
                voter.promises[promise.lease_us] = promise
                voter.promised_until = max(voter.promised_until, promise.until)
            voter.promises_by_round = {
                round_: later for round_, later in voter.promises_by_round.items() if round_ >= done
            }

    def on_write_issued(self, node: ObservedNode, hard_state: HardState) -> None:
        voter = self._voters.get(node.node_id)
        vote = (hard_state.current_term, hard_state.voted_for)
        if voter is None or vote == voter.vote:
            return
        voter.vote = vote
        now = voter.clock.reading_at(self._now())
        if vote[1] is not None and vote != voter.exempt_vote and now < voter.promised_until:
            raise _broken_promise_error(node, f"votes in term {vote[0]}", voter, now)

    # --- what leaders rely on ------------------------------------------------------------------

    def on_lease_read(self, node: ObservedNode, read: Readable) -> None:
        leader = self._voters.get(node.node_id)
        if leader is None or read.valid_until is None:
            return
        if read.valid_until < leader.clock.reading_at(self._now()):
            raise node_violation(LEASES_PROMISED, node, "answers by a lease that is over")
        self._check_lease(node, read.valid_until)

    def on_leader_timer(self, node: ObservedNode) -> None:
        """A leader has just looked for how long it may answer alone."""
        if self.has_seen_lease and node.status.is_ready:
            self._check_lease(node, node.status.leased_until)

    def _check_lease(self, node: ObservedNode, valid_until: Micros | None) -> None:
        if valid_until is None or not self._trusts_clocks:
            return
        leader, term = self._voters[node.node_id], node.status.current_term
        expires = leader.clock.world_time_of(valid_until) if leader.clock.rate else self._now()

        def has_promised(node_id: NodeId) -> bool:
            return node_id == node.node_id or self._has_promised(node_id, term, expires)

        # The last one that is committed, and those behind it.
        possible = self._configurations.configurations_since(node, node.status.commit_index)
        is_promised = any(has_quorum(one, has_promised) for one in (possible[0], possible[-1]))
        if leader.transferred_in_term == term or not is_promised:
            raise node_violation(LEASES_PROMISED, node, f"has an unpromised lease of term {term}")

    def _has_promised(self, node_id: NodeId, term: Term, expires: Micros) -> bool:
        durable_state = self._durable_states.get(node_id)
        if durable_state is None:
            return True  # a node whose disk is lost never votes again
        voter = self._voters[node_id]
        for promise in voter.promises.values():
            forgotten_us = self._lost_on_restart_us(durable_state, promise.lease_us)
            until = (
                promise.until + promise.restart_extension_us - forgotten_us
            )  # if it restarts meanwhile
            if promise.term == term and voter.clock.world_time_of(until) >= expires:
                return True
        return False

    def _lost_on_restart_us(self, durable_state: DurableState, lease_us: Micros) -> Micros:
        """How much of such a lease a start from that disk would not know of."""
        mark = durable_state.snapshot
        known_us = 0 if mark is None else mark.configuration.lease_us
        if known_us >= lease_us:
            return 0  # as most often
        included = 0 if mark is None else mark.last_included.index
        held = [
            configuration.lease_us
            for entry, configuration in self._configurations.issued.items()
            if entry.index > included and durable_state.log.id_at(entry.index) == entry
        ]
        return max(lease_us - max(known_us, *held, 0), 0)


def _broken_promise_error(
    node: ObservedNode, what: str, voter: _Voter, now: Micros
) -> PropertyViolated:
    promise = max(voter.promises.values(), key=lambda each: each.until)
    left, lease = format_duration(promise.until - now), format_duration(promise.lease_us)
    what += f"; its lease of {lease} in term {promise.term} lasts {left} more"
    return node_violation(PROMISES_KEPT, node, what)
