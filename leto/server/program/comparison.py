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
from leto.server.host.timers import Alarm, Timers
from leto.server.log.batches import FOR_EVER
from leto.server.log.consensus import Consensus
from leto.server.log.log import Log
from leto.server.log.slots import NoClient, WriteSlot

COMPARE: Final = b"COMPARE"
DIFFER: Final = b"DIFFER"

COMPARE_EVERY_US: Final = 50_000
_WORDS_TO_COMPARE: Final = 2
COMPARED_LEVEL: Final = 3  # of the nodes that know this word; see `leto.log_words`
_JUDGED_LEVEL: Final = 4  # of the nodes that know `DIFFER`
_OTHERS_WITHIN_US: Final = 1_000_000  # how long a node waits for votes after its own
_REMEMBERED: Final = 1_000  # the words of a minute, for which there may still be votes

ValueT = TypeVar("ValueT")
Differs: TypeAlias = Callable[[bytes, int, bytes], None]
"""Called with the name of a word, this node's checksum and the quorum."""


class OutcomesDiffer(LetoError):
    """This node's commands had other results than the leader's."""


def _differ(than_whom: str, whose: str) -> OutcomesDiffer:
    return OutcomesDiffer(
        f"commands had other results here than {than_whom}. Either the nodes run different versions"
        f" of the program: start this node with the program that {whose}. Or a command uses a"
        " clock (instead of self.now_ms), random numbers, or something else that differs"
    )


class Outcomes:
    """The checksum of the results since the last comparison."""

    def __init__(self) -> None:
        self.count = 0  # of commands in the checksum
        self._sum = 0
        self._is_whole = True  # from the log's beginning on, unless the machine is restored
        self._name = b""  # of the last word
        self._last_sum: int | None = None  # of the commands before it
        self._last_count = 0  # of those
        self._doubtful = 0  # words until the last command that has raised was compared
        self._waiting: list[Callable[[], None]] = []
        self.tell_due: Callable[[], None] = _nothing  # called when there is something to compare
        self.are_judged = False  # by votes: the log has a word with a quorum
        self.is_in_doubt = False  # whether this node or the leader is wrong
        self.tell_difference: Differs = _end
        # This node's checksums, by the name of the word that compared them.
        self._sums: dict[bytes, int] = {}
        self._votes: dict[bytes, dict[bytes, bytes]] = {}  # the sums of voters, by word and node
        self._refuted = b""  # the life of a leader whose sums were wrong

    @property
    def has_begun(self) -> bool:
        """Whether the log has had a word."""
        return self._name != b""

    @property
    def are_due(self) -> bool:
        """Whether there are results to compare."""
        return self.count > 0 or self._last_count > 0

    def add(self, outcome: bytes) -> None:
        """Add the result of a command."""
        self.count += 1
        self._sum = crc32(outcome, self._sum)
        if self.count == 1:
            self.tell_due()

    def add_error(self, error: Exception) -> None:
        """Add the error of a command. Only its type counts, because the text may contain the path of a file."""
        self.add(type(error).__name__.encode())
        self._doubtful = _WORDS_TO_COMPARE

    def when_certain(self, then: Callable[[], None]) -> None:
        """Call `then` when all errors so far have been compared."""
        if self._doubtful or self.is_in_doubt:
            self._waiting.append(then)
        else:
            then()

    def begin_anew(self) -> None:
        """The machine was restored from a snapshot: earlier results are not known."""
        self.count = self._last_count = self._sum = 0
        self._name = b""
        self._is_whole, self._last_sum = False, None
        self._doubtful = 0
        self.is_in_doubt = False
        self._sums.clear()
        self._go_on()

    def request(self, name: bytes, quorum: int = 0) -> Request:
        """What a leader says: the sum before the last word, which all nodes have by now.

        `quorum` is 0 if the leader alone decides.
        """
        last_sum = b"" if self._last_sum is None else b"%d" % self._last_sum
        request = COMPARE, name, self._name, last_sum
        return (*request, b"%d" % quorum) if quorum else request

    def apply(self, request: Request) -> None:
        """Do a word of the log's.

        Raises:
            OutcomesDiffer: this node is wrong.
        """
        word, *words = request
        if word == COMPARE:
            self._compare(*words)
        else:
            self._count(*words)

    def judge(self) -> None:
        """End this node if no majority has its checksum."""
        if self.is_in_doubt:
            raise _differ("at the leader", "the leader has")

    def _compare(self, name: bytes, last: bytes, theirs: bytes, quorum: bytes = b"") -> None:
        ours = self._last_sum
        if quorum:
            self.are_judged = True
        if last == self._name and theirs and ours is not None and _life(name) != self._refuted:
            _remember(self._sums, name, ours)
            if int(theirs) != ours:
                tell = self.tell_difference if quorum else _end
                tell(name, ours, quorum)
                self.is_in_doubt = True
        self._last_sum = self._sum if self._is_whole else None
        self._name, self._is_whole = name, True
        self._last_count, self.count, self._sum = self.count, 0, 0
        self._doubtful = max(0, self._doubtful - 1)
        self._go_on()

    def _count(self, name: bytes, node: bytes, theirs: bytes, quorum: bytes) -> None:
        """Count the vote of a node that differs from a leader."""
        votes = self._votes.get(name, {})
        votes[node] = theirs
        _remember(self._votes, name, votes)
        if list(votes.values()).count(theirs) < int(quorum):
            return
        if self._sums.get(name, int(theirs)) != int(theirs):
            raise _differ("on a majority of the nodes", "they have")
        self._refuted = _life(name)
        self.is_in_doubt = False
        self._go_on()

    def _go_on(self) -> None:
        if self._doubtful or self.is_in_doubt:
            return
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then()


def _nothing() -> None:
    """Until `Comparing` listens."""


def _end(_name: bytes, _ours: int, _quorum: bytes) -> None:
    """Stop a node that differs, until `Comparing` listens: without a vote, the leader is right."""
    raise _differ("at the leader", "the leader has")


def _life(name: bytes) -> bytes:
    """The process that has written the word of that name."""
    return name.partition(b".")[0]


def _remember(values: dict[bytes, ValueT], name: bytes, value: ValueT) -> None:
    values[name] = value
    if len(values) > _REMEMBERED:
        del values[next(iter(values))]


def are_compared(consensus: Consensus | None, outcomes: Outcomes) -> bool:
    """Whether every member knows the word: the log has one, or this node has heard so."""
    if outcomes.has_begun:
        return True
    return consensus is not None and not consensus.members_below(COMPARED_LEVEL)


class Comparing:
    """Writes the leader's words into the log, and the votes of a voter with another checksum."""

    def __init__(self, outcomes: Outcomes, timers: Timers, log: Log, status: ServerStatus) -> None:
        self._outcomes = outcomes
        self._batches = log.batches
        self._status = status
        self._next = Alarm(timers, self._look)
        self._word: WriteSlot | None = None  # that was said last
        self._count = 0
        self._judge_at = Alarm(timers, self._judge)
        self._timers = timers
        outcomes.tell_due = self._look_soon
        outcomes.tell_difference = self._vote_soon

    def _look_soon(self) -> None:
        """There are new results to compare."""
        if self._next.at is None:
            self._next.set_in(COMPARE_EVERY_US)

    def command_proposed(self) -> None:
        """A command waits for its entry: add a word to this entry, if there was none under way."""
        if self._next.at is None and self._may_say:
            word = self._say()
            self._batches.add(word, encode_requests(word.requests), may_grow=False)

    def _look(self) -> None:
        if not self._outcomes.are_due:
            return
        # Try again until the comparison is done, also if another node leads by then.
        self._next.set_in(COMPARE_EVERY_US)
        if self._may_say:
            self._batches.add_first(self._say())

    @property
    def _may_say(self) -> bool:
        """Whether this node leads, and its last word is in the log."""
        return (
            self._status.timekeeper.is_leading
            and (self._word is None or self._word.encoded is not None)
            and are_compared(self._status.consensus, self._outcomes)
        )

    def _say(self) -> WriteSlot:
        self._count += 1
        name = b"%x.%d" % (self._batches.life, self._count)
        request = self._outcomes.request(name, self._quorum)
        self._word = WriteSlot(NoClient(), [request], self._status.turn.now)
        return self._word

    @property
    def _quorum(self) -> int:
        """How many voters can outvote the leader; 0 for a single voter, or if a node does not know votes."""
        consensus, outcomes = self._status.consensus, self._outcomes
        assert consensus is not None, "this node leads"
        voters = consensus.raft.configuration.voters
        knows_votes = outcomes.are_judged or not consensus.members_below(_JUDGED_LEVEL)
        return len(voters) // 2 + 1 if knows_votes and len(voters) > 1 else 0

    def _vote_soon(self, name: bytes, ours: int, quorum: bytes) -> None:
        """This node has another checksum than the leader."""
        consensus = self._status.consensus
        assert consensus is not None, "a node applies nothing before it has booted"
        if not self._outcomes.is_in_doubt:
            self._judge_at.set(None)  # the alarm was for an earlier difference
        us = consensus.identity.node_id
        if not consensus.has_read_its_log or us not in consensus.raft.configuration.voters:
            # This is an old comparison, and its votes are in the log. With a new vote, a new program could change the past.
            self._judge_at.set_in(_OTHERS_WITHIN_US)
            return
        request = DIFFER, name, b"%d" % us, b"%d" % ours, quorum
        self._timers.call_in(0, lambda: self._vote(request))

    def _vote(self, request: Request) -> None:
        def told(reply: Reply) -> None:
            if isinstance(reply, ErrorReply):
                self._timers.call_in(COMPARE_EVERY_US, lambda: self._vote(request))
            elif self._judge_at.at is None:
                self._judge_at.set_in(_OTHERS_WITHIN_US)

        slot = WriteSlot(NoClient(), [request], FOR_EVER)
        slot.then = told
        self._batches.add(slot, encode_requests([request]), may_grow=False)

    def _judge(self) -> None:
        consensus = self._status.consensus
        if consensus is not None and consensus.has_read_its_log:
            self._outcomes.judge()
        else:
            self._judge_at.set_in(_OTHERS_WITHIN_US)
