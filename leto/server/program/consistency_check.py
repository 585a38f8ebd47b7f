"""Detection of nodes on which a program's commands have different results.
The leader publishes a checksum of its results in a COMPARE log command, called a *check*, which has
a unique name. A node whose checksum differs votes against it with DIFFER.

A nondeterministic command, or different program versions, would otherwise make the nodes diverge
silently. Each node keeps a running checksum of the command results, and the leader publishes its
own checksum through control commands in the log. A COMPARE command is called a *check*:

    COMPARE name last sum [quorum]
        Ends the current checksum and starts a new one. `name` is unique, `last` is the name of the
        previous check, and `sum` is the leader's checksum of the commands between the two previous
        checks. `quorum` is present once all nodes support DIFFER.
    DIFFER name node sum quorum
        A vote: this voter's checksum differs from the one in the check `name`.

If a quorum of voters agrees on a checksum other than the leader's, the leader is wrong, and the
other nodes ignore later checks from that process.

Verifying a command takes two checks: the first ends its checksum, and the second publishes it.
After an idle period, the first check shares the entry of the next command.

Invariants:
    1. Only complete checksums are compared. A restore from a snapshot makes the current checksum
       incomplete.
    2. A node whose checksum differs from a majority's stops, even if it is the leader. Without such
       a majority, a node whose checksum differs from the leader's stops. The program cannot read
       from a node while its mismatch is unresolved.
    3. After a command has raised, reads wait until its result has been compared, because the error
       may mean that this node runs an older program than the others.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar
from zlib import crc32

from leto.levels import COMPARE_LEVEL, VOTING_LEVEL
from leto.raft.errors import LetoError
from leto.resp import ErrorReply, Reply, Request
from leto.server.admin.status import ServerStatus
from leto.server.host.timers import Timer, Timers
from leto.server.log.cluster_view import ClusterView
from leto.server.log.log import ReplicatedLog

if TYPE_CHECKING:
    from leto.server.log.pending import PendingWrite

COMPARE: Final = b"COMPARE"
DIFFER: Final = b"DIFFER"

CHECK_INTERVAL_US: Final = 50_000
_CHECKS_TO_COMPARE_RESULT: Final = 2
_VOTE_TIMEOUT_US: Final = 1_000_000  # how long a node waits for other votes after its own
_REMEMBERED_CHECKS_MAX: Final = 1_000  # about a minute of checks, which may still get votes

ValueT = TypeVar("ValueT")
MismatchCallback: TypeAlias = Callable[[bytes, int, bytes], None]
"""A callback that receives the name of a check, this node's checksum and the quorum size."""


class OutcomesDiffer(LetoError):
    """An error raised when this node's command results differ from those of the other nodes."""


def _divergence_error(compared_to: str, reference_nodes: str) -> OutcomesDiffer:
    """Build the divergence error. The arguments are phrases that name the other nodes."""
    return OutcomesDiffer(
        f"commands returned different results on this node than {compared_to}. If the nodes run"
        " different versions of the program, start this node with the program that"
        f" {reference_nodes}. If they run the same version, look for a command that uses a clock"
        " (instead of self.now_ms), random numbers, or something else that differs between nodes"
    )


class ResultChecksum:
    """This node's running checksum of command results, and the state of its comparisons."""

    def __init__(self) -> None:
        self.current_result_count = 0  # the number of commands in the current checksum
        self._current_checksum = 0
        self._is_complete = True  # false from a snapshot restore until the next check
        self._last_check_name = b""  # the name of the last applied check
        self._previous_checksum: int | None = None  # the checksum that this check ended
        self._previous_result_count = 0  # the number of commands in that checksum
        self._checks_until_error_compared = 0  # 0 unless a command has raised recently
        self._verified_callbacks: list[Callable[[], None]] = []
        # Called when there are new results to compare.
        self.on_check_needed: Callable[[], None] = _do_nothing
        self.uses_voting = False  # true once the log has a check with a quorum
        self.has_unresolved_mismatch = False  # true until a vote shows who is wrong
        self.on_mismatch: MismatchCallback = _raise_divergence
        # This node's checksums, keyed by the name of the check that compared them.
        self._checksums_by_check: dict[bytes, int] = {}
        self._votes: dict[bytes, dict[bytes, bytes]] = {}  # check name -> voter -> checksum
        self._outvoted_incarnation = b""  # the leader process whose checksums were outvoted

    @property
    def has_seen_check(self) -> bool:
        """True if a check has been applied since startup or since the last restore."""
        return self._last_check_name != b""

    @property
    def needs_check(self) -> bool:
        """True if some command results have not been compared yet."""
        return self.current_result_count > 0 or self._previous_result_count > 0

    def add(self, result: bytes) -> None:
        """Add a command's result to the running checksum."""
        self.current_result_count += 1
        self._current_checksum = crc32(result, self._current_checksum)
        if self.current_result_count == 1:
            self.on_check_needed()

    def add_error(self, error: Exception) -> None:
        """Add a command's exception to the checksum, and delay reads until it has been compared.

        Only its type is used, because its message may contain a local file path. The comparison
        takes two checks: one ends this checksum, and the next one publishes it.
        """
        self.add(type(error).__name__.encode())
        self._checks_until_error_compared = _CHECKS_TO_COMPARE_RESULT

    def call_when_verified(self, callback: Callable[[], None]) -> None:
        """Call `callback` once all errors have been compared and no mismatch is unresolved."""
        if self._checks_until_error_compared or self.has_unresolved_mismatch:
            self._verified_callbacks.append(callback)
        else:
            callback()

    def reset(self) -> None:
        """Forget all checksums after a snapshot restore, since the earlier results are unknown.

        The running checksum is marked incomplete, so that it is never compared. Reads that were
        waiting for a comparison are released.
        """
        self.current_result_count = self._previous_result_count = self._current_checksum = 0
        self._last_check_name = b""
        self._is_complete, self._previous_checksum = False, None
        self._checks_until_error_compared = 0
        self.has_unresolved_mismatch = False
        self._checksums_by_check.clear()
        self._run_callbacks_if_verified()

    def mark_complete(self) -> None:
        """Record that no result is missing, because the restored state precedes all commands."""
        self._is_complete = True

    def build_check_command(self, name: bytes, quorum: int = 0) -> Request:
        """Build the COMPARE command that publishes the checksum ended by the previous check.

        A `quorum` of 0 disables voting, so that the leader's checksum is authoritative.
        """
        last_sum = b"" if self._previous_checksum is None else b"%d" % self._previous_checksum
        request = COMPARE, name, self._last_check_name, last_sum
        return (*request, b"%d" % quorum) if quorum else request

    def apply(self, request: Request) -> None:
        """Apply a COMPARE or DIFFER command from the log.

        Raises:
            OutcomesDiffer: This node's results are wrong.
        """
        command_name, *args = request
        if command_name == COMPARE:
            self._apply_compare(*args)
        else:
            self._count_vote(*args)

    def raise_if_unresolved(self) -> None:
        """Raise `OutcomesDiffer` if no majority has backed this node in a mismatch."""
        if self.has_unresolved_mismatch:
            raise _divergence_error("at the leader", "the leader has")

    def _apply_compare(
        self, name: bytes, previous_check_name: bytes, leader_sum: bytes, quorum: bytes = b""
    ) -> None:
        """Apply a check: compare the leader's previous checksum with ours, and start a new one.

        Each check ends the running checksum, and the following check publishes it. The comparison
        is skipped unless both nodes have a complete checksum that ended at the same check. It is
        also skipped if a majority has already outvoted the leader process that wrote this check.

        Args:
            name: The unique name of this check.
            previous_check_name: The check that ended the leader's checksum.
            leader_sum: That checksum in decimal; empty if the leader has no complete one.
            quorum: The votes needed to outvote the leader. If it is empty, there is no vote, and a
                mismatch raises at once.
        """
        own_sum = self._previous_checksum
        if quorum:
            self.uses_voting = True
        if (
            previous_check_name == self._last_check_name
            and leader_sum
            and own_sum is not None
            and _incarnation_of(name) != self._outvoted_incarnation
        ):
            _store_bounded(self._checksums_by_check, name, own_sum)
            if int(leader_sum) != own_sum:
                report_mismatch = self.on_mismatch if quorum else _raise_divergence
                report_mismatch(name, own_sum, quorum)
                self.has_unresolved_mismatch = True
        self._previous_checksum = self._current_checksum if self._is_complete else None
        self._last_check_name, self._is_complete = name, True
        self._previous_result_count, self.current_result_count, self._current_checksum = (
            self.current_result_count,
            0,
            0,
        )
        self._checks_until_error_compared = max(0, self._checks_until_error_compared - 1)
        self._run_callbacks_if_verified()

    def _count_vote(self, check_name: bytes, voter: bytes, voter_sum: bytes, quorum: bytes) -> None:
        """Count a vote against the leader's checksum, and resolve the check if it has a quorum.

        `voter_sum` is the voter's own checksum for that check. Once `quorum` voters agree on
        one, the leader is wrong, and later checks of that leader process (its *incarnation*) are
        ignored. Raise `OutcomesDiffer` if the quorum's checksum also differs from this node's.
        """
        votes = self._votes.get(check_name, {})
        votes[voter] = voter_sum
        _store_bounded(self._votes, check_name, votes)
        if list(votes.values()).count(voter_sum) < int(quorum):
            return
        if self._checksums_by_check.get(check_name, int(voter_sum)) != int(voter_sum):
            raise _divergence_error("on a majority of the nodes", "they have")
        self._outvoted_incarnation = _incarnation_of(check_name)
        self.has_unresolved_mismatch = False
        self._run_callbacks_if_verified()

    def _run_callbacks_if_verified(self) -> None:
        """Run the callbacks of `call_when_verified`, unless a check or a vote is still
        outstanding.
        """
        if self._checks_until_error_compared or self.has_unresolved_mismatch:
            return
        callbacks, self._verified_callbacks = self._verified_callbacks, []
        for callback in callbacks:
            callback()


def _do_nothing() -> None:
    """Serve as the default hook until `ChecksumExchange` installs its own."""


def _raise_divergence(_check_name: bytes, _own_sum: int, _quorum: bytes) -> None:
    """Raise `OutcomesDiffer` for a mismatch without a vote, in which the leader is right."""
    raise _divergence_error("at the leader", "the leader has")


def _incarnation_of(check_name: bytes) -> bytes:
    """Return the part of a check's name that identifies the process that wrote it."""
    return check_name.partition(b".")[0]


def _store_bounded(values: dict[bytes, ValueT], check_name: bytes, value: ValueT) -> None:
    """Store a value under a check's name, and evict the oldest entry if there are too many."""
    values[check_name] = value
    if len(values) > _REMEMBERED_CHECKS_MAX:
        del values[next(iter(values))]


def is_check_supported(cluster_view: ClusterView | None, checksum: ResultChecksum) -> bool:
    """Return whether all members support COMPARE, according to the log or their handshakes."""
    if checksum.has_seen_check:
        return True
    return cluster_view is not None and not cluster_view.members_below_level(COMPARE_LEVEL)


class ChecksumExchange:
    """The proposer of checks on the leader, and of votes on a voter whose checksum differs."""

    def __init__(
        self, checksum: ResultChecksum, timers: Timers, log: ReplicatedLog, status: ServerStatus
    ) -> None:
        """Hook into `checksum`: new results trigger checks, and mismatches trigger votes."""
        self._checksum = checksum
        self._batches = log.batches
        self._status = status
        self._check_timer = Timer(timers, self._on_check_timer)
        self._last_check: PendingWrite | None = None  # the check that was proposed last
        self._check_count = 0
        self._vote_timer = Timer(timers, self._on_vote_timeout)
        self._timers = timers
        checksum.on_check_needed = self._schedule_check
        checksum.on_mismatch = self._schedule_vote

    def _schedule_check(self) -> None:
        """Start the timer for the next check, unless it is already running."""
        if self._check_timer.deadline is None:
            self._check_timer.set_in(CHECK_INTERVAL_US)

    def on_command_proposed(self) -> None:
        """Add a check to the batch of a new command, unless a check is already scheduled.

        After an idle period, this lets the check share the command's log entry.
        """
        if self._check_timer.deadline is None and self._may_propose_check:
            self._last_check = self._batches.submit([self._new_check_command()])

    def _on_check_timer(self) -> None:
        """Propose a check if there are uncompared results and this node can do so."""
        if not self._checksum.needs_check:
            return
        # Keep the timer running until the results are compared, even if the leader changes.
        self._check_timer.set_in(CHECK_INTERVAL_US)
        if self._may_propose_check:
            self._last_check = self._batches.submit([self._new_check_command()], first=True)

    @property
    def _may_propose_check(self) -> bool:
        """True if this node leads, its last check has finished, and all members support checks."""
        return (
            self._status.log_clock.is_leader_clock_running
            and (self._last_check is None or self._last_check.encoded_reply is not None)
            and is_check_supported(self._status.cluster_view, self._checksum)
        )

    def _new_check_command(self) -> Request:
        """Build a COMPARE command with a new, unique name."""
        self._check_count += 1
        check_name = b"%x.%d" % (self._batches.incarnation, self._check_count)
        return self._checksum.build_check_command(check_name, self._votes_to_outvote_leader)

    @property
    def _votes_to_outvote_leader(self) -> int:
        """The votes needed to outvote the leader; 0 with one voter or if a node lacks DIFFER."""
        cluster_view, checksum = self._status.cluster_view, self._checksum
        assert cluster_view is not None, "only a booted leader proposes checks"
        voters = cluster_view.raft.configuration.voters
        supports_voting = checksum.uses_voting or not cluster_view.members_below_level(VOTING_LEVEL)
        return len(voters) // 2 + 1 if supports_voting and len(voters) > 1 else 0

    def _schedule_vote(self, check_name: bytes, own_sum: int, quorum: bytes) -> None:
        """Schedule a DIFFER vote because this node's checksum differs from the leader's.

        A node that is replaying its log, or is not a voter, only waits for the votes of the others.
        """
        cluster_view = self._status.cluster_view
        assert cluster_view is not None, "a node applies nothing before it has booted"
        if not self._checksum.has_unresolved_mismatch:
            self._vote_timer.set(None)  # the running timer belongs to an earlier mismatch
        own_id = cluster_view.identity.node_id
        if (
            not cluster_view.has_replayed_log
            or own_id not in cluster_view.raft.configuration.voters
        ):
            # The votes on a replayed check are already in the log. A new vote would let a new
            # program version change a past decision.
            self._vote_timer.set_in(_VOTE_TIMEOUT_US)
            return
        request = DIFFER, check_name, b"%d" % own_id, b"%d" % own_sum, quorum
        self._timers.call_in(0, lambda: self._submit_differ_vote(request))

    def _submit_differ_vote(self, request: Request) -> None:
        """Submit a DIFFER vote, retrying on errors, and start the timeout once it is applied."""

        def on_reply(reply: Reply) -> None:
            if isinstance(reply, ErrorReply):
                self._timers.call_in(CHECK_INTERVAL_US, lambda: self._submit_differ_vote(request))
            elif self._vote_timer.deadline is None:
                self._vote_timer.set_in(_VOTE_TIMEOUT_US)

        self._batches.submit([request], on_reply, can_time_out=False)

    def _on_vote_timeout(self) -> None:
        """Stop the node if its mismatch is still unresolved, but wait while it replays its log."""
        cluster_view = self._status.cluster_view
        if cluster_view is not None and cluster_view.has_replayed_log:
            self._checksum.raise_if_unresolved()
        else:
            self._vote_timer.set_in(_VOTE_TIMEOUT_US)
