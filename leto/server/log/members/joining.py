"""How a blank node joins a cluster.

Responsible for the questions to the client ports that `-join` names. `INFO raft` tells the cluster's id, which this node
makes durable. Then it sends `JOIN`, as an operator could. If the node there does not lead, its answer names the
leader. The leader dials this node, and the rest is Raft. If all nodes are blank, `leto.server.log.members.founding`
decides which of them founds the cluster, and when.

Invariants:
    1. JOIN is sent only when the cluster's id is durable here: this node accepts links from that cluster alone.
    2. JOIN is sent only while the disk has room for what a member must hold.
    3. A final refusal ends the node, with its text. After any other answer the node tries again, and logs the reason: a new
       one at once, a repeated one at growing intervals.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import complete_address, parse_address
from leto.server.host.host import EXIT_FAILED
from leto.server.host.randomness import jittered
from leto.server.host.secret import REMEDY
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.members.founding import Founding
from leto.server.log.members.inquiry import REPLY_WITHIN_US, Inquiry, Sighting, sighting_in
from leto.server.settings import CLIENT_PORT
from leto.wire import NO_CLUSTER, ClusterId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leto.raft.events import Event
    from leto.raft.status import Status
    from leto.raft.types import Micros
    from leto.server.host.host import Host
    from leto.server.host.identity import Identity
    from leto.wal import WriteAheadLog

_SILENCE_MIN_US: Final = 5_000_000  # before a repeated reason is logged again
_CALM_US: Final = 10_000_000
_SILENCE_MAX_US: Final = 300_000_000

_WORD_LASTS_US: Final = 60_000_000  # how long RAFT FOUND counts
_ANSWER_WITHIN_US: Final = 3_500_000
_NOT_FOUNDED: Final = ErrorReply(
    "UNKNOWN the nodes have not founded the cluster yet: `leto status` says for which node they wait"
)
_REPLACED: Final = ErrorReply("ERR another RAFT FOUND has taken the place of this one")

_PASSING: Final = ("LOADING", "CLUSTERDOWN", "UNKNOWN", "BUSY", "ERR cannot reach")
"""The beginnings of errors after which another attempt may succeed."""


class Joining:
    """Sends one inquiry after another until this node is a member."""

    def __init__(
        self,
        host: Host,
        identity: Identity,
        log: WriteAheadLog,
        status: Status,
        tell: Callable[[Event], None],
    ) -> None:
        self._host = host
        self._turn = host.turn
        self._limits = host.settings.limits
        self._identity = identity
        self._log = log
        self._targets = host.settings.join_addresses
        self._asked = 0  # the targets that were asked in this round
        self.founding = Founding(identity, status, tell, self._targets)
        self._backoff_us = self._limits.dial_backoff_min_us
        self._reasons: dict[str, str] = {}  # why this node could not join in this round, by target
        # What the last round has shown, for operators.
        self.waits_for = f"it asks {', '.join(self._targets)}"
        self._is_over = False
        self._order: Callable[[Reply], None] | None = None  # answers RAFT FOUND
        self._answer_by = Alarm(host.timers, lambda: self._answer_order(_NOT_FOUNDED))
        self._word_ends = Alarm(host.timers, self._forget_word)
        self._complaint = ""
        self._silence_us = _SILENCE_MIN_US
        self._silent_until: Micros = 0
        self._worries_at = self._turn.now + _CALM_US
        self._asking = self._targets[0]  # or a leader that a target has named
        self._alarm = Alarm(host.timers, self._inquire)
        self._inquire()

    def finish(self) -> None:
        """This node is a member now."""
        self._stop()
        self._turn.info("joined", cluster=f"{self._identity.cluster_id:016x}")
        self._answer_order(OK)

    def found_without(self, named: Iterable[str], answer: Callable[[Reply], None]) -> None:
        """Let the cluster be founded without these nodes, this once, on an operator's order."""
        without = tuple([str(complete_address(text, CLIENT_PORT) or text) for text in named])
        objection = self.founding.objection_to_found(without)
        if objection is not None:
            answer(ErrorReply(f"ERR {objection}; nothing was changed"))
            return
        self._answer_order(_REPLACED)
        self._order = answer
        self.founding.without = without
        self._turn.error("RAFT FOUND: nodes are said to be dead", without=",".join(without))
        self._answer_by.set_in(_ANSWER_WITHIN_US)
        self._word_ends.set_in(_WORD_LASTS_US)
        self._backoff_us = self._limits.dial_backoff_min_us
        if self._inquiry.is_over:
            self._alarm.set_in(0)

    # --- inside ------------------------------------------------------------------

    def _answer_order(self, reply: Reply) -> None:
        """Answer RAFT FOUND, if it has no answer yet."""
        order, self._order = self._order, None
        if order is not None:
            order(reply)

    def _forget_word(self) -> None:
        self.founding.without = ()

    def _inquire(self) -> None:
        self._inquiry = Inquiry(self._host, self._asking, self._answered, self._retry)

    def _answered(self, reply: Reply) -> None:
        """A node has answered."""
        seen = sighting_in(reply)
        self.founding.answered(self._asking)
        if self._asking in self.founding.without:
            self._forget_word()
            self._answer_order(ErrorReply(f"ERR {self._asking} answers; nothing was changed"))
        if seen is not None:
            self._identity.learn_host(self._inquiry.local)
            self._learn_cluster(seen)
        elif isinstance(reply, ErrorReply):
            self._refused(reply)
        else:  # OK: this node is in the leader's configuration, which the leader will send
            self._inquiry.end()
            self._alarm.set_in(REPLY_WITHIN_US)

    def _retry(self, reason: str) -> None:
        """This attempt is over: try the next target, and after the last one wait for a while."""
        self._inquiry.end()
        if reason:
            self._reasons[self._asking] = reason
        self._asked = (self._asked + 1) % len(self._targets)
        self._asking = self._targets[self._asked]
        if self._asked:
            self._alarm.set_in(0)
        else:
            self._end_round()

    def _end_round(self) -> None:
        founding, reasons = self.founding, self._reasons
        if founding.is_by_itself:
            self._stop()
            self._host.stop(
                EXIT_FAILED,
                f"-join names only this node itself, {self._host.settings.join}: leave -join out to"
                " begin a new cluster, or name a node of the cluster that this one is to join",
            )
            return
        if founding.may_found:
            self._turn.info("founding", cluster=f"{self._identity.cluster_id:016x}")
            founding.found()
            return
        support = founding.next_support
        if support is not None:
            self._backoff_us = self._limits.dial_backoff_min_us
            self._make_durable(support, self._begin_round)
            return
        self.waits_for = self._describe_missing()
        self._complain("; ".join(dict.fromkeys(reasons.values())))
        self._alarm.set_in(jittered(self._host.dice, self._backoff_us))
        self._backoff_us = min(self._backoff_us * 2, self._limits.dial_backoff_max_us)
        reasons.clear()
        founding.begin_round()

    def _describe_missing(self) -> str:
        """Name the nodes for which this one waits, and what the operator can do."""
        sent_on = "its leader has not admitted this node yet"
        missing = [f"{t} ({self._reasons.get(t, sent_on)})" for t in self.founding.missing]
        if not missing:
            return "the nodes agree which of them founds the cluster"
        return ": ".join(filter(None, (f"it waits for {', '.join(missing)}", self._remedy)))

    @property
    def _remedy(self) -> str:
        dead = " ".join(self.founding.replaceable)
        return dead and (
            f"start {dead}, which may hold the data. Only if the cluster is new and {dead} will never"
            f" start, send RAFT FOUND WITHOUT {dead}"
        )

    def _begin_round(self) -> None:
        self._reasons.clear()
        self.founding.begin_round()
        self._alarm.set_in(0)

    def _complain(self, reason: str) -> None:
        is_news = reason != self._complaint
        if not is_news and self._turn.now < self._silent_until:
            return
        silence_us = _SILENCE_MIN_US if is_news else min(self._silence_us * 2, _SILENCE_MAX_US)
        self._complaint, self._silence_us = reason, silence_us
        self._silent_until = self._turn.now + silence_us
        target = ",".join(self._reasons)
        # When all nodes are started together, the first attempts always fail.
        is_early = self._turn.now < self._worries_at
        tell = self._turn.info if is_early else self._turn.warn
        remedy = {"remedy": self._remedy} if self._remedy else {}
        tell("cannot join yet, trying again", target=target, reason=reason, **remedy)

    def _learn_cluster(self, seen: Sighting) -> None:
        is_here = seen.node_id == self._identity.node_id
        if seen.is_blank and self._asking not in self._targets:
            self._retry("the leader that it names has no data")  # perhaps this node had led before
        elif seen.is_blank and (len(self._targets) > 1 or is_here):
            self._meet_blank(seen, is_here=is_here)
        elif seen.cluster_id == NO_CLUSTER:
            self._retry("it belongs to no cluster yet")
        elif seen.cluster_id == self._identity.cluster_id:
            self._ask_to_join()
        else:
            inquiry = self._inquiry
            self._make_durable(
                seen.cluster_id, lambda: None if inquiry.is_over else self._ask_to_join()
            )

    def _meet_blank(self, seen: Sighting, *, is_here: bool) -> None:
        if seen.node_id is None:
            self._retry("it is still starting")
            return
        self.founding.saw_blank(self._asking, seen)
        self._retry("" if is_here else "it belongs to no cluster yet")

    def _make_durable(self, cluster_id: ClusterId, then: Callable[[], None]) -> None:
        """Make the cluster's id durable; then continue, unless this node is a member by then."""
        steps = self._log.steps_for_cluster(cluster_id)
        end = self._log.end

        def kept(_data: tuple[bytes, ...]) -> None:
            self._log.synced(end)
            self._identity.cluster_id = cluster_id
            if not self._is_over:
                then()

        self._host.lane.perform(steps, kept)

    def _ask_to_join(self) -> None:
        if not self._host.room.has_room:
            # A member whose disk is full never catches up, and the operator would not know why.
            self._retry("the disk has no room: make some, or lower -diskreserve")
        else:
            address = str(self._identity.peer_address)
            self._turn.info("asking to join", target=self._asking, address=address)
            self._inquiry.ask(b"JOIN", address.encode(), self._identity.settings.name.encode())

    def _refused(self, error: ErrorReply) -> None:
        message, leader = error.message, errors.leader_in(error)
        if leader is not None and parse_address(leader) is not None and leader != self._asking:
            self._inquiry.end()
            self._asking = leader
            self._alarm.set_in(0)
        elif message.startswith("NOAUTH"):
            self._retry(f"it asks for a password: {REMEDY}")
        elif leader is not None or message.startswith(_PASSING):
            self._retry(message)
        elif error == errors.SPEAKS_TLS:
            self._stop()
            remedy = "start this node with -tls-cert, -tls-key and -tls-ca too"
            self._host.stop(EXIT_FAILED, f"{self._asking} uses TLS: {remedy}")
        else:
            self._stop()
            self._host.stop(EXIT_FAILED, f"{self._asking} refused the JOIN: {message}")

    def _stop(self) -> None:
        self._is_over = True
        self._alarm.set(None)
        self._inquiry.end()
