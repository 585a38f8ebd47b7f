"""Compares the results of a program's commands on all nodes.

Responsible for a checksum of the results, and for the words in the log that tell the leader's checksum. Without these, a program
that uses the clock of its node, or nodes with different programs, would have different data, and nothing would show it.

    COMPARE name last sum           begins a new checksum, under a unique name. `last` is the name of the previous word,
                                    and `sum` the checksum of the commands between the two words before this one
    COMPARE name last sum quorum    as before, once all nodes know the next word
    DIFFER name node sum quorum     this voter has another checksum than the leader that wrote `name`

If a quorum of voters has one checksum, and the leader another, the leader is wrong. The others then ignore later words of
that process.

A leader writes two words after a command: the first ends a checksum, and the second tells it. If there were no commands for a
while, the first word is in the entry of the next command.

Invariants:
    1. Only complete checksums are compared. A node that was restored from a snapshot in between has none.
    2. A node whose checksum differs from that of a majority ends, also the leader. Without such a majority, a node ends
       whose checksum differs from the leader's. Until that is decided, no program reads from the node.
    3. After a command that has raised, the machine is read only after the next comparison: the error may mean that this node has
       an older program than the others.
"""

from collections.abc import Callable
from typing import Final, TypeAlias, TypeVar
from zlib import crc32

from leto.raft.errors import LetoError
from leto.resp import ErrorReply, Reply, Request, encode_requests
from leto.server.admin.status import ServerStatus
from leto.server.host.timers import Timer, Timers
from leto.server.log.batches import FAR_FUTURE_US
from leto.server.log.cluster_view import ClusterView
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import InternalRequester, PendingWrite

COMPARE: Final = b"COMPARE"
DIFFER: Final = b"DIFFER"

CHECK_INTERVAL_US: Final = 50_000
_CHECKS_TO_VERIFY: Final = 2
COMPARE_LEVEL: Final = 3  # of the nodes that know this word; see `leto.control_commands`
_VOTING_LEVEL: Final = 4  # of the nodes that know `DIFFER`
_VOTE_TIMEOUT_US: Final = 1_000_000  # how long a node waits for votes after its own
_REMEMBERED_CHECKS_MAX: Final = 1_000  # the words of a minute, for which there may still be votes

ValueT = TypeVar("ValueT")
MismatchCallback: TypeAlias = Callable[[bytes, int, bytes], None]
"""Called with the name of a word, this node's checksum and the quorum."""


class OutcomesDiffer(LetoError):
    """This node's commands had other results than the leader's."""


def _divergence_error(than_whom: str, whose: str) -> OutcomesDiffer:
    return OutcomesDiffer(
        f"commands had other results here than {than_whom}. Either the nodes run different versions"
        f" of the program: start this node with the program that {whose}. Or a command uses a"
        " clock (instead of self.now_ms), random numbers, or something else that differs"
    )


class ResultChecksum:
    """The checksum of the results since the last comparison."""

    def __init__(self) -> None:
        self.count = 0  # of commands in the checksum
        self._sum = 0
        self._is_complete = True  # from the log's beginning on, unless the machine is restored
        self._last_check_name = b""  # of the last word
        self._last_sum: int | None = None  # of the commands before it
        self._last_count = 0  # of those
        self._checks_until_verified = 0  # words until the last command that has raised was compared
        self._verified_callbacks: list[Callable[[], None]] = []
        self.on_check_needed: Callable[[], None] = (
            _do_nothing  # called when there is something to compare
        )
        self.uses_voting = False  # by votes: the log has a word with a quorum
        self.has_unresolved_mismatch = False  # whether this node or the leader is wrong
        self.on_mismatch: MismatchCallback = _raise_divergence
        # This node's checksums, by the name of the word that compared them.
        self._sums: dict[bytes, int] = {}
        self._votes: dict[bytes, dict[bytes, bytes]] = {}  # the sums of voters, by word and node
        self._outvoted_incarnation = b""  # the life of a leader whose sums were wrong

    @property
    def has_seen_check(self) -> bool:
        """Whether the log has had a word."""
        return self._last_check_name != b""

    @property
    def needs_check(self) -> bool:
        """Whether there are results to compare."""
        return self.count > 0 or self._last_count > 0

    def add(self, outcome: bytes) -> None:
        """Add the result of a command."""
        self.count += 1
        self._sum = crc32(outcome, self._sum)
        if self.count == 1:
            self.on_check_needed()

    def add_error(self, error: Exception) -> None:
        """Add the error of a command. Only its type counts, because the text may contain the path of a file."""
        self.add(type(error).__name__.encode())
        self._checks_until_verified = _CHECKS_TO_VERIFY

    def after_verified(self, then: Callable[[], None]) -> None:
        """Call `then` when all errors so far have been compared."""
        if self._checks_until_verified or self.has_unresolved_mismatch:
            self._verified_callbacks.append(then)
        else:
            then()

    def reset(self) -> None:
        """The machine was restored from a snapshot: earlier results are not known."""
        self.count = self._last_count = self._sum = 0
        self._last_check_name = b""
        self._is_complete, self._last_sum = False, None
        self._checks_until_verified = 0
        self.has_unresolved_mismatch = False
        self._sums.clear()
        self._run_callbacks_if_verified()

    def build_check_command(self, name: bytes, quorum: int = 0) -> Request:
        """What a leader says: the sum before the last word, which all nodes have by now.

        `quorum` is 0 if the leader alone decides.
        """
        last_sum = b"" if self._last_sum is None else b"%d" % self._last_sum
        request = COMPARE, name, self._last_check_name, last_sum
        return (*request, b"%d" % quorum) if quorum else request

    def apply(self, request: Request) -> None:
        """Do a word of the log's.

        Raises:
            OutcomesDiffer: this node is wrong.
        """
        word, *words = request
        if word == COMPARE:
            self._apply_compare(*words)
        else:
            self._count_vote(*words)

    def raise_if_unresolved(self) -> None:
        """End this node if no majority has its checksum."""
        if self.has_unresolved_mismatch:
            raise _divergence_error("at the leader", "the leader has")

    def _apply_compare(self, name: bytes, last: bytes, theirs: bytes, quorum: bytes = b"") -> None:
        ours = self._last_sum
        if quorum:
            self.uses_voting = True
        if (
            last == self._last_check_name
            and theirs
            and ours is not None
            and _incarnation_of(name) != self._outvoted_incarnation
        ):
            _store_bounded(self._sums, name, ours)
            if int(theirs) != ours:
                tell = self.on_mismatch if quorum else _raise_divergence
                tell(name, ours, quorum)
                self.has_unresolved_mismatch = True
        self._last_sum = self._sum if self._is_complete else None
        self._last_check_name, self._is_complete = name, True
        self._last_count, self.count, self._sum = self.count, 0, 0
        self._checks_until_verified = max(0, self._checks_until_verified - 1)
        self._run_callbacks_if_verified()

    def _count_vote(self, name: bytes, node: bytes, theirs: bytes, quorum: bytes) -> None:
        """Count the vote of a node that differs from a leader."""
        votes = self._votes.get(name, {})
        votes[node] = theirs
        _store_bounded(self._votes, name, votes)
        if list(votes.values()).count(theirs) < int(quorum):
            return
        if self._sums.get(name, int(theirs)) != int(theirs):
            raise _divergence_error("on a majority of the nodes", "they have")
        self._outvoted_incarnation = _incarnation_of(name)
        self.has_unresolved_mismatch = False
        self._run_callbacks_if_verified()

    def _run_callbacks_if_verified(self) -> None:
        if self._checks_until_verified or self.has_unresolved_mismatch:
            return
        waiting, self._verified_callbacks = self._verified_callbacks, []
        for then in waiting:
            then()


def _do_nothing() -> None:
    """Until `ChecksumExchange` listens."""


def _raise_divergence(_name: bytes, _ours: int, _quorum: bytes) -> None:
    """Stop a node that differs, until `ChecksumExchange` listens: without a vote, the leader is right."""
    raise _divergence_error("at the leader", "the leader has")


def _incarnation_of(name: bytes) -> bytes:
    """The process that has written the word of that name."""
    return name.partition(b".")[0]


def _store_bounded(values: dict[bytes, ValueT], name: bytes, value: ValueT) -> None:
    values[name] = value
    if len(values) > _REMEMBERED_CHECKS_MAX:
        del values[next(iter(values))]


def is_check_supported(consensus: ClusterView | None, outcomes: ResultChecksum) -> bool:
    """Whether every member knows the word: the log has one, or this node has heard so."""
    if outcomes.has_seen_check:
        return True
    return consensus is not None and not consensus.members_below(COMPARE_LEVEL)


class ChecksumExchange:
    """Writes the leader's words into the log, and the votes of a voter with another checksum."""

    def __init__(
        self, checksum: ResultChecksum, timers: Timers, log: ReplicatedLog, status: ServerStatus
    ) -> None:
        self._checksum = checksum
        self._batches = log.batches
        self._status = status
        self._check_timer = Timer(timers, self._on_check_timer)
        self._last_check: PendingWrite | None = None  # that was said last
        self._check_count = 0
        self._vote_timer = Timer(timers, self._on_vote_timeout)
        self._timers = timers
        checksum.on_check_needed = self._schedule_check
        checksum.on_mismatch = self._schedule_vote

    def _schedule_check(self) -> None:
        """There are new results to compare."""
        if self._check_timer.deadline is None:
            self._check_timer.set_in(CHECK_INTERVAL_US)

    def on_command_proposed(self) -> None:
        """A command waits for its entry: add a word to this entry, if there was none under way."""
        if self._check_timer.deadline is None and self._may_propose_check:
            word = self._new_check_write()
            self._batches.add(word, encode_requests(word.requests), may_grow=False)

    def _on_check_timer(self) -> None:
        if not self._checksum.needs_check:
            return
        # Try again until the comparison is done, also if another node leads by then.
        self._check_timer.set_in(CHECK_INTERVAL_US)
        if self._may_propose_check:
            self._batches.add_first(self._new_check_write())

    @property
    def _may_propose_check(self) -> bool:
        """Whether this node leads, and its last word is in the log."""
        return (
            self._status.log_clock.is_leading
            and (self._last_check is None or self._last_check.encoded_reply is not None)
            and is_check_supported(self._status.cluster_view, self._checksum)
        )

    def _new_check_write(self) -> PendingWrite:
        self._check_count += 1
        name = b"%x.%d" % (self._batches.incarnation, self._check_count)
        request = self._checksum.build_check_command(name, self._quorum)
        self._last_check = PendingWrite(InternalRequester(), [request], self._status.turn.now)
        return self._last_check

    @property
    def _quorum(self) -> int:
        """How many voters can outvote the leader; 0 for a single voter, or if a node does not know votes."""
        consensus, outcomes = self._status.cluster_view, self._checksum
        assert consensus is not None, "this node leads"
        voters = consensus.raft.configuration.voters
        knows_votes = outcomes.uses_voting or not consensus.members_below(_VOTING_LEVEL)
        return len(voters) // 2 + 1 if knows_votes and len(voters) > 1 else 0

    def _schedule_vote(self, name: bytes, ours: int, quorum: bytes) -> None:
        """This node has another checksum than the leader."""
        consensus = self._status.cluster_view
        assert consensus is not None, "a node applies nothing before it has booted"
        if not self._checksum.has_unresolved_mismatch:
            self._vote_timer.set(None)  # the alarm was for an earlier difference
        us = consensus.identity.node_id
        if not consensus.has_replayed_log or us not in consensus.raft.configuration.voters:
            # This is an old comparison, and its votes are in the log. With a new vote, a new program could change the past.
            self._vote_timer.set_in(_VOTE_TIMEOUT_US)
            return
        request = DIFFER, name, b"%d" % us, b"%d" % ours, quorum
        self._timers.call_in(0, lambda: self._vote(request))

    def _vote(self, request: Request) -> None:
        def told(reply: Reply) -> None:
            if isinstance(reply, ErrorReply):
                self._timers.call_in(CHECK_INTERVAL_US, lambda: self._vote(request))
            elif self._vote_timer.deadline is None:
                self._vote_timer.set_in(_VOTE_TIMEOUT_US)

        slot = PendingWrite(InternalRequester(), [request], FAR_FUTURE_US)
        slot.transform = told
        self._batches.add(slot, encode_requests([request]), may_grow=False)

    def _on_vote_timeout(self) -> None:
        consensus = self._status.cluster_view
        if consensus is not None and consensus.has_replayed_log:
            self._checksum.raise_if_unresolved()
        else:
            self._vote_timer.set_in(_VOTE_TIMEOUT_US)
