"""Compares the data of all nodes, and repairs a node whose data differs.

An entry of the log starts a comparison. When a node applies that entry, it freezes its content, computes digests of it in
small steps, and sends them to the leader. If a node differs from a majority, the leader names the first keys that differ, and
starts a second comparison. If the node still differs, it stops serving clients, and hands over if it leads. At the next
comparison it copies the content of another node before it applies later entries.

Responsible for starting comparisons, for judging their results, and for the repair. `leto.kv.storage.content` computes the
digests.

Invariants:
    1. A node copies the content that another node had at the entry that both have applied last.
    2. Two nodes against one are a majority. With one against one, only the operator can decide.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

import attrs

from leto.kv.outcomes import OUTCOMES_LEVEL
from leto.kv.requests.envelope import COMPARE
from leto.kv.storage.content import DIGEST_BYTES, PART_COUNT, Content, KeyDigest
from leto.log_words import internal
from leto.resp import RESP3, ErrorReply, Reply, Simple, encode_reply, encode_requests
from leto.server.admin.compared import Compared, Difference, read_word
from leto.server.host.host import EXIT_FAILED
from leto.server.host.timers import Alarm
from leto.server.log import errors
from leto.server.log.slots import NoClient, WriteSlot
from leto.wire import ComparisonWord, Subject

if TYPE_CHECKING:
    from leto.kv import KeyValueMachine
    from leto.raft.types import NodeId
    from leto.server.admin.status import ServerStatus
    from leto.server.host.host import Host
    from leto.server.log.log import Log
    from leto.server.log.member import Member
    from leto.steps import Steps

Answer: TypeAlias = Callable[[Reply], None]

_FIRST_AFTER_US: Final = 600_000_000  # of a term: an upgrade ends with one
_EVERY_US: Final = 86_400_000_000
_SOON_US: Final = 1_000_000
_PACE_US: Final = 10_000  # between two steps, of some 2 ms
_ANSWER_WITHIN_US: Final = 3_000_000
_PATIENCE_US: Final = 600_000_000  # with nodes that hold much
_PIECE_BYTES: Final = 256 * 1024
_PIECE_WITHIN_US: Final = 2_000_000
_TRIES_MAX: Final = 30
_NAMED_MAX: Final = 5  # of the keys that differ
_FOUND_MAX: Final = 2  # times that a node may differ, and go on

_GOES_ON: Final = Simple("Comparing: `leto status` and INFO will tell the result")


def _key_digests(said: Reply) -> Iterator[KeyDigest]:
    match said:
        case (int(number), bytes(key), bytes(digest)):
            yield number, key, digest


@attrs.define
class _Round:
    """A comparison, at the leader."""

    number: int
    awaited: set[NodeId]  # only compared, never iterated
    digests: dict[NodeId, bytes] = attrs.field(factory=dict)
    # The node, and the part whose keys the leader has asked for.
    asked: tuple[NodeId, int] | None = None


class Comparison:
    """What this node does in comparisons: as the leader, and as a node that is compared."""

    def __init__(
        self, host: Host, log: Log, machine: KeyValueMachine, member: Member, status: ServerStatus
    ) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self._identity = member.identity
        self._links = member.links
        self._replica = member.replica
        self._status = status
        self._log_end = member.consensus.log_end
        self._round: _Round | None = None
        self._answers: list[Answer] = []
        timers = host.timers
        self._begin_at = Alarm(timers, lambda: self.begin(lambda _: None))
        self._answer_by = Alarm(timers, lambda: self._answer(_GOES_ON))
        self._judge_by = Alarm(timers, self._judge)
        # The frozen content of this node, and the pieces that another node copies.
        self._content: tuple[int, Content] | None = None
        self._pieces: tuple[int, Iterator[bytes]] | None = None  # the next one's number
        self._forget_at = Alarm(timers, self._forget_content)
        self._digesting: Steps[None] | None = None
        self._next_step = Alarm(timers, self._go_on_digesting)
        # The pieces that this node copies.
        self._piece: bytes | None = None
        self._awaited_piece = (0, 0)  # the comparison, and the number
        self._ask_again_at = Alarm(timers, self._hear_nothing)
        self._tries = 0
        machine.tell_comparisons(self._take_part)

    def _is_wrong(self, result: Compared) -> bool:
        """Whether this node certainly differs from a majority, and must not serve clients."""
        difference = result.difference_of(self._identity.node_id)
        has_differed = difference is not None and difference.found_count >= _FOUND_MAX
        return result.has_majority and has_differed

    # --- when --------------------------------------------------------------------------

    def role_changed(self) -> None:
        """The leader has changed: start comparisons here if this node leads now."""
        self._round = None
        self._judge_by.set(None)
        self._answer(errors.NO_LEADER)
        has_differences = self._status.compared is not None and bool(
            self._status.compared.differences
        )
        after_us = _SOON_US if has_differences else _FIRST_AFTER_US
        self._begin_at.set(None)
        if self._replica.is_leading:
            self._begin_at.set_in(after_us)

    def begin(self, answer: Answer) -> None:
        """Start a comparison; answer with its result, or after a while that it takes longer."""
        if not self._log.timekeeper.is_leading:
            self._begin_at.set_in(_SOON_US)
            answer(errors.LOADING)
            return
        if self._machine.command_level < OUTCOMES_LEVEL:
            self._begin_at.set_in(_FIRST_AFTER_US)
            answer(
                ErrorReply(
                    "ERR nodes compare after RAFT UPGRADE, which needs every node to run this release"
                )
            )
            return
        self._answers.append(answer)
        self._answer_by.set_in(_ANSWER_WITHIN_US)
        if self._round is not None:
            return
        members = [member.node_id for member in self._replica.status.configuration.members]
        us = self._identity.node_id
        awaited = {node_id for node_id in members if node_id == us or self._links.is_up(node_id)}
        self._round = _Round(self._host.dice.getrandbits(48), awaited)
        healed = [
            b"%d" % one.node_id
            for one in (
                self._status.compared.differences if self._status.compared is not None else ()
            )
            if one.found_count >= _FOUND_MAX and one.node_id != us
        ]
        request = internal(COMPARE, b"%d" % self._round.number, *healed)
        slot = WriteSlot(NoClient(), [request], self._host.turn.now)
        self._log.batches.add(slot, encode_requests([request]), may_grow=False)
        self._judge_by.set_in(_PATIENCE_US)
        self._begin_at.set_in(_EVERY_US)

    # --- what each node does -------------------------------------------------------------

    def _take_part(self, number: int, healed: Sequence[int], content: Content) -> Steps[None]:
        """The log has started a comparison: this is the content after its entry."""
        if self._replica.applied_index < self._log_end:
            return  # an old comparison: this node has restarted, and applies its log again
        if self._identity.node_id in healed and not self._replica.is_leading:
            yield from self._take_over(number)
            content = self._machine.content()
            # Without a snapshot, the next start would restore the wrong content.
            self._host.timers.call_in(0, lambda: self._replica.request_snapshot(lambda _: None))
        self._content, self._pieces = (number, content), None
        self._forget_at.set_in(_PATIENCE_US)
        self._digesting = self._digest(number, content)
        self._next_step.set_in(0)

    def _digest(self, number: int, content: Content) -> Steps[None]:
        digests = yield from content.digests()
        self._tell_leader(ComparisonWord(Subject.DIGESTS, number, 0, digests))

    def _go_on_digesting(self) -> None:
        if self._digesting is not None:
            for _ in self._digesting:
                self._next_step.set_in(_PACE_US)
                return
        self._digesting = None

    def _forget_content(self) -> None:
        content, self._content = self._content, None
        self._pieces = self._digesting = None
        if content is not None:
            content[1].let_go()
        self._forget_at.set(None)

    def _tell_leader(self, word: ComparisonWord) -> None:
        leader = self._replica.status.leader
        if leader == self._identity.node_id:
            self.receive(leader, word)
        elif leader is not None:
            self._links.send(leader, word)

    def receive(self, sender: NodeId, word: ComparisonWord) -> None:
        """Take in another node's message about a comparison."""
        match word.subject:
            case Subject.DIGESTS:
                self._hear_digests(sender, word)
            case Subject.KEYS_ASKED:
                self._tell_keys(sender, word)
            case Subject.KEYS:
                self._hear_keys(sender, word)
            case Subject.CONTENT_ASKED:
                self._tell_content(sender, word)
            case Subject.CONTENT:
                is_awaited = (word.comparison, word.place) == self._awaited_piece
                if is_awaited and self._log.applier.is_paused:
                    self._piece = word.data
                    self._log.applier.go_on()
            case Subject.RESULT:
                self._learn(Compared.read(word.data))

    def _tell_keys(self, sender: NodeId, word: ComparisonWord) -> None:
        if self._content is not None and self._content[0] == word.comparison:
            keys = encode_reply(tuple(self._content[1].keys_of(word.place)), RESP3)
            self._links.send(
                sender, ComparisonWord(Subject.KEYS, word.comparison, word.place, keys)
            )

    def _tell_content(self, sender: NodeId, word: ComparisonWord) -> None:
        """Send the next piece. Earlier pieces are not kept: a node that has missed one begins again."""
        if self._content is None or self._content[0] != word.comparison:
            return
        if word.place == 0:
            self._pieces = 0, self._content[1].snapshot(_PIECE_BYTES)
        if self._pieces is None or self._pieces[0] != word.place:
            return
        piece = next(self._pieces[1], b"")
        self._pieces = word.place + 1, self._pieces[1]
        self._forget_at.set_in(_PATIENCE_US)
        self._links.send(sender, attrs.evolve(word, subject=Subject.CONTENT, data=piece))

    # --- repair ----------------------------------------------------------------------------

    def _take_over(self, number: int) -> Steps[None]:
        """Replace the content by that of another node after this entry."""
        machine, status = self._machine, self._replica.status
        self._host.turn.warn("taking over the content of another node, since ours differs")
        others = [one.node_id for one in status.configuration.members]
        others.remove(self._identity.node_id)
        # The leader may differ too: two such nodes would copy from each other, and lead in turns.
        compared = self._status.compared
        wrong = [one.node_id for one in compared.differences] if compared is not None else []
        others.sort(key=lambda node_id: (node_id in wrong, node_id != status.leader))
        self._tries = 0
        while True:
            source, place = others[self._tries % len(others)], 0
            machine.begin_restore()
            while (piece := (yield from self._fetch(source, number, place))) is not None:
                if not piece:
                    machine.finish_restore()
                    return
                machine.restore_chunk(piece)
                place += 1

    def _fetch(self, source: NodeId, number: int, place: int) -> Steps[bytes | None]:
        """Return the piece of that number; None if the other node does not send it."""
        self._ask_for_piece(source, number, place)
        yield
        self._ask_again_at.set(None)
        return self._piece

    # A function of its own: mypyc would take `_piece` for unchanged in a generator that sets and returns it.
    def _ask_for_piece(self, source: NodeId, number: int, place: int) -> None:
        self._awaited_piece, self._piece = (number, place), None
        self._log.applier.pause()
        self._links.send(source, ComparisonWord(Subject.CONTENT_ASKED, number, place))
        self._ask_again_at.set_in(_PIECE_WITHIN_US)

    def _hear_nothing(self) -> None:
        self._tries += 1
        self._log.applier.go_on()
        if self._tries > _TRIES_MAX:
            reason = "its content differs from the others', and none of them has sent theirs"
            self._host.stop(EXIT_FAILED, f"{reason}: start it again")

    # --- the leader ------------------------------------------------------------------------

    def _hear_digests(self, sender: NodeId, word: ComparisonWord) -> None:
        if self._round is None or word.comparison != self._round.number:
            return
        self._round.digests[sender] = word.data
        if self._round.awaited <= self._round.digests.keys():
            self._judge()

    def _judge(self) -> None:
        """All digests are there, or the time for them is up."""
        found = self._round
        if found is None or found.asked is not None:
            self._finish(())
            return
        self._judge_by.set_in(_SOON_US)  # for the keys
        right, wrong, _ = self._sides(found)
        if not wrong:
            self._finish(())
            return
        us = self._identity.node_id
        other = wrong[0] if us in right else right[0]
        ours, theirs = found.digests.get(us, b""), found.digests[other]
        part = next((n for n in range(PART_COUNT) if _part(ours, n) != _part(theirs, n)), None)
        found.asked = other, PART_COUNT if part is None else part
        if part is None:
            self._finish(())
        else:
            self._links.send(other, ComparisonWord(Subject.KEYS_ASKED, found.number, part))

    def _hear_keys(self, sender: NodeId, word: ComparisonWord) -> None:
        found, content = self._round, self._content
        if found is None or found.asked != (sender, word.place) or content is None:
            return
        said = read_word(word.data)
        listed = said if isinstance(said, tuple) else ()
        theirs = {digest: None for one in listed for digest in _key_digests(one)}
        ours = dict.fromkeys(content[1].keys_of(word.place))
        odd = [one for one in ours if one not in theirs] + [
            one for one in theirs if one not in ours
        ]
        keys = dict.fromkeys([b"%d:%b" % (number, key) for number, key, _ in odd])
        self._finish(tuple(keys)[:_NAMED_MAX])

    def _sides(self, found: _Round) -> tuple[list[NodeId], list[NodeId], bool]:
        """The largest group of voters with equal data, the nodes outside of it, and whether the group is a majority."""
        nodes = [one.node_id for one in self._replica.status.configuration.members]
        voters = {one.node_id for one in self._replica.status.configuration.members if one.is_voter}
        groups: dict[bytes, list[NodeId]] = {}
        for node_id in nodes:
            if node_id in found.digests:
                groups.setdefault(found.digests[node_id], []).append(node_id)
        right = max(groups.values(), key=lambda group: len(voters & set(group)), default=[])
        wrong = [node_id for node_id in nodes if node_id in found.digests and node_id not in right]
        return right, wrong, len(voters & set(right)) * 2 > len(voters)

    def _finish(self, keys: tuple[bytes, ...]) -> None:
        """Send the result to all nodes; start the next comparison soon if a node differs."""
        found, self._round = self._round, None
        self._judge_by.set(None)
        if found is None:
            return
        _, wrong, has_majority = self._sides(found)
        configuration, before = self._replica.status.configuration, self._status.compared
        differences: list[Difference] = []
        for node_id in wrong:
            member = configuration.member(node_id)
            earlier = before.difference_of(node_id) if before is not None else None
            count = int(has_majority) + (earlier.found_count if earlier is not None else 0)
            name = member.name if member is not None else ""
            differences.append(Difference(node_id=node_id, name=name, found_count=count))
        result = Compared(
            unix_ms=self._log.timekeeper.reader_ms(),
            differences=tuple(differences),
            has_majority=has_majority,
            keys=keys,
        )
        for member in configuration.members:
            if member.node_id != self._identity.node_id:
                word = ComparisonWord(Subject.RESULT, found.number, 0, result.encode())
                self._links.send(member.node_id, word)
        self._learn(result)
        self._answer(
            ErrorReply(f"ERR {result}")
            if wrong
            else Simple(f"Equal: {len(found.digests)} of {len(configuration.members)} nodes")
        )
        if has_majority and wrong and self._replica.is_leading:
            self._begin_at.set_in(_SOON_US)

    def _learn(self, result: Compared | None) -> None:
        if result is None:
            return
        self._status.compared = result
        if result.differences:
            self._host.turn.error("nodes do not hold the same", result=str(result))
        is_wrong = self._is_wrong(result)
        self._log.objections.distrust(is_wrong=is_wrong)
        if is_wrong and self._replica.is_leading:
            self._replica.request_transfer(None, lambda _: None)

    def _answer(self, reply: Reply) -> None:
        answers, self._answers = self._answers, []
        self._answer_by.set(None)
        for answer in answers:
            answer(reply)


def _part(digests: bytes, number: int) -> bytes:
    return digests[number * DIGEST_BYTES : (number + 1) * DIGEST_BYTES]
