"""Compares the data of all nodes, and repairs a node whose data differs.

An entry of the log starts a comparison. When a node applies that entry, it freezes its content, computes digests of it in
small steps, and sends them to the leader. If a node differs from a majority, the leader names the first keys that differ, and
starts a second comparison. If the node still differs, it stops serving clients, and hands over if it leads. At the next
comparison it copies the content of another node before it applies later entries.

Responsible for starting comparisons, for judging their results, and for the repair. `leto.kv.storage.frozen_state` computes the
digests.

Invariants:
    1. A node copies the content that another node had at the entry that both have applied last.
    2. Two nodes against one are a majority. With one against one, only the operator can decide.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

import attrs

from leto.control_commands import control_command
from leto.kv.requests.envelope import COMPARE
from leto.kv.script_effects import SCRIPT_EFFECTS_LEVEL
from leto.kv.storage.frozen_state import DIGEST_BYTES, PART_COUNT, FrozenState, KeyDigest
from leto.resp import RESP3, ErrorReply, Reply, Simple, encode_reply, encode_requests
from leto.server.admin.check_result import CheckResult, DivergedNode, decode_payload
from leto.server.host.host import EXIT_FAILED
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.wire import CheckMessage, Subject

if TYPE_CHECKING:
    from leto.kv import KeyValueMachine
    from leto.raft.types import NodeId
    from leto.server.admin.status import ServerStatus
    from leto.server.host.host import Host
    from leto.server.log.log import ReplicatedLog
    from leto.server.log.member import LocalMember
    from leto.steps import Steps

ReplyCallback: TypeAlias = Callable[[Reply], None]

_FIRST_CHECK_DELAY_US: Final = 600_000_000  # of a term: an upgrade ends with one
_CHECK_INTERVAL_US: Final = 86_400_000_000
_SHORT_DELAY_US: Final = 1_000_000
_STEP_INTERVAL_US: Final = 10_000  # between two steps, of some 2 ms
_REPLY_TIMEOUT_US: Final = 3_000_000
_CHECK_TIMEOUT_US: Final = 600_000_000  # with nodes that hold much
_CHUNK_BYTES: Final = 256 * 1024
_CHUNK_TIMEOUT_US: Final = 2_000_000
_TRIES_MAX: Final = 30
_REPORTED_KEYS_MAX: Final = 5  # of the keys that differ
_DIVERGENCE_THRESHOLD: Final = 2  # times that a node may differ, and go on

_STILL_RUNNING: Final = Simple("Comparing: `leto status` and INFO will tell the result")


def _parse_key_digest(said: Reply) -> Iterator[KeyDigest]:
    match said:
        case (int(number), bytes(key), bytes(digest)):
            yield number, key, digest


@attrs.define
class _CheckRound:
    """A comparison, at the leader."""

    check_id: int
    awaited_nodes: set[NodeId]  # only compared, never iterated
    digests: dict[NodeId, bytes] = attrs.field(factory=dict)
    # The node, and the part whose keys the leader has asked for.
    keys_request: tuple[NodeId, int] | None = None


class ConsistencyCheck:
    """What this node does in comparisons: as the leader, and as a node that is compared."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        machine: KeyValueMachine,
        member: LocalMember,
        status: ServerStatus,
    ) -> None:
        self._host = host
        self._log = log
        self._machine = machine
        self._identity = member.identity
        self._links = member.links
        self._raft_driver = member.raft_driver
        self._status = status
        self._boot_last_index = member.cluster_view.boot_last_index
        self._round: _CheckRound | None = None
        self._reply_callbacks: list[ReplyCallback] = []
        timers = host.timers
        self._start_timer = Timer(timers, lambda: self.start(lambda _: None))
        self._reply_timer = Timer(timers, lambda: self._reply_to_all(_STILL_RUNNING))
        self._evaluation_timer = Timer(timers, self._evaluate_digests)
        # The frozen content of this node, and the pieces that another node copies.
        self._frozen_state: tuple[int, FrozenState] | None = None
        self._outgoing_chunks: tuple[int, Iterator[bytes]] | None = None  # the next one's number
        self._release_timer = Timer(timers, self._release_frozen_state)
        self._digest_steps: Steps[None] | None = None
        self._step_timer = Timer(timers, self._run_digest_step)
        # The pieces that this node copies.
        self._received_chunk: bytes | None = None
        self._awaited_chunk = (0, 0)  # the comparison, and the number
        self._chunk_timer = Timer(timers, self._on_chunk_timeout)
        self._tries = 0
        machine.set_consistency_check_hook(self._on_check_applied)

    def _has_diverged(self, result: CheckResult) -> bool:
        """Whether this node certainly differs from a majority, and must not serve clients."""
        difference = result.find_diverged_node(self._identity.node_id)
        has_differed = (
            difference is not None and difference.consecutive_count >= _DIVERGENCE_THRESHOLD
        )
        return result.has_majority and has_differed

    # --- when --------------------------------------------------------------------------

    def on_role_change(self) -> None:
        """The leader has changed: start comparisons here if this node leads now."""
        self._round = None
        self._evaluation_timer.set(None)
        self._reply_to_all(errors.NO_LEADER)
        has_differences = self._status.last_check_result is not None and bool(
            self._status.last_check_result.diverged_nodes
        )
        after_us = _SHORT_DELAY_US if has_differences else _FIRST_CHECK_DELAY_US
        self._start_timer.set(None)
        if self._raft_driver.is_leading:
            self._start_timer.set_in(after_us)

    def start(self, answer: ReplyCallback) -> None:
        """Start a comparison; answer with its result, or after a while that it takes longer."""
        if not self._log.log_clock.is_leading:
            self._start_timer.set_in(_SHORT_DELAY_US)
            answer(errors.LOADING)
            return
        if self._machine.command_level < SCRIPT_EFFECTS_LEVEL:
            self._start_timer.set_in(_FIRST_CHECK_DELAY_US)
            answer(
                ErrorReply(
                    "ERR nodes compare after RAFT UPGRADE, which needs every node to run this release"
                )
            )
            return
        self._reply_callbacks.append(answer)
        self._reply_timer.set_in(_REPLY_TIMEOUT_US)
        if self._round is not None:
            return
        members = [member.node_id for member in self._raft_driver.status.configuration.members]
        us = self._identity.node_id
        awaited = {node_id for node_id in members if node_id == us or self._links.is_up(node_id)}
        self._round = _CheckRound(self._host.rng.getrandbits(48), awaited)
        healed = [
            b"%d" % one.node_id
            for one in (
                self._status.last_check_result.diverged_nodes
                if self._status.last_check_result is not None
                else ()
            )
            if one.consecutive_count >= _DIVERGENCE_THRESHOLD and one.node_id != us
        ]
        request = control_command(COMPARE, b"%d" % self._round.check_id, *healed)
        slot = PendingWrite(InternalRequester(), [request], self._host.turn.now)
        self._log.batches.add(slot, encode_requests([request]), may_grow=False)
        self._evaluation_timer.set_in(_CHECK_TIMEOUT_US)
        self._start_timer.set_in(_CHECK_INTERVAL_US)

    # --- what each node does -------------------------------------------------------------

    def _on_check_applied(
        self, number: int, healed: Sequence[int], content: FrozenState
    ) -> Steps[None]:
        """The log has started a comparison: this is the content after its entry."""
        if self._raft_driver.applied_index < self._boot_last_index:
            return  # an old comparison: this node has restarted, and applies its log again
        if self._identity.node_id in healed and not self._raft_driver.is_leading:
            yield from self._repair_from_peer(number)
            content = self._machine.freeze()
            # Without a snapshot, the next start would restore the wrong content.
            self._host.timers.call_in(0, lambda: self._raft_driver.request_snapshot(lambda _: None))
        self._frozen_state, self._outgoing_chunks = (number, content), None
        self._release_timer.set_in(_CHECK_TIMEOUT_US)
        self._digest_steps = self._compute_and_send_digests(number, content)
        self._step_timer.set_in(0)

    def _compute_and_send_digests(self, number: int, content: FrozenState) -> Steps[None]:
        digests = yield from content.digests()
        self._send_to_leader(CheckMessage(Subject.DIGESTS, number, 0, digests))

    def _run_digest_step(self) -> None:
        if self._digest_steps is not None:
            for _ in self._digest_steps:
                self._step_timer.set_in(_STEP_INTERVAL_US)
                return
        self._digest_steps = None

    def _release_frozen_state(self) -> None:
        content, self._frozen_state = self._frozen_state, None
        self._outgoing_chunks = self._digest_steps = None
        if content is not None:
            content[1].release()
        self._release_timer.set(None)

    def _send_to_leader(self, word: CheckMessage) -> None:
        leader = self._raft_driver.status.leader
        if leader == self._identity.node_id:
            self.on_message(leader, word)
        elif leader is not None:
            self._links.send(leader, word)

    def on_message(self, sender: NodeId, word: CheckMessage) -> None:
        """Take in another node's message about a comparison."""
        match word.subject:
            case Subject.DIGESTS:
                self._on_digests(sender, word)
            case Subject.KEYS_REQUEST:
                self._send_key_digests(sender, word)
            case Subject.KEYS:
                self._on_key_digests(sender, word)
            case Subject.CONTENT_REQUEST:
                self._send_state_chunk(sender, word)
            case Subject.CONTENT:
                is_awaited = (word.check_id, word.index) == self._awaited_chunk
                if is_awaited and self._log.applier.is_paused:
                    self._received_chunk = word.data
                    self._log.applier.resume()
            case Subject.RESULT:
                self._on_result(CheckResult.decode(word.data))

    def _send_key_digests(self, sender: NodeId, word: CheckMessage) -> None:
        if self._frozen_state is not None and self._frozen_state[0] == word.check_id:
            keys = encode_reply(tuple(self._frozen_state[1].key_digests(word.index)), RESP3)
            self._links.send(sender, CheckMessage(Subject.KEYS, word.check_id, word.index, keys))

    def _send_state_chunk(self, sender: NodeId, word: CheckMessage) -> None:
        """Send the next piece. Earlier pieces are not kept: a node that has missed one begins again."""
        if self._frozen_state is None or self._frozen_state[0] != word.check_id:
            return
        if word.index == 0:
            self._outgoing_chunks = 0, self._frozen_state[1].snapshot(_CHUNK_BYTES)
        if self._outgoing_chunks is None or self._outgoing_chunks[0] != word.index:
            return
        piece = next(self._outgoing_chunks[1], b"")
        self._outgoing_chunks = word.index + 1, self._outgoing_chunks[1]
        self._release_timer.set_in(_CHECK_TIMEOUT_US)
        self._links.send(sender, attrs.evolve(word, subject=Subject.CONTENT, data=piece))

    # --- repair ----------------------------------------------------------------------------

    def _repair_from_peer(self, number: int) -> Steps[None]:
        """Replace the content by that of another node after this entry."""
        machine, status = self._machine, self._raft_driver.status
        self._host.turn.warn("taking over the content of another node, since ours differs")
        others = [one.node_id for one in status.configuration.members]
        others.remove(self._identity.node_id)
        # The leader may differ too: two such nodes would copy from each other, and lead in turns.
        compared = self._status.last_check_result
        wrong = [one.node_id for one in compared.diverged_nodes] if compared is not None else []
        others.sort(key=lambda node_id: (node_id in wrong, node_id != status.leader))
        self._tries = 0
        while True:
            source, place = others[self._tries % len(others)], 0
            machine.begin_restore()
            while (piece := (yield from self._fetch_chunk(source, number, place))) is not None:
                if not piece:
                    machine.finish_restore()
                    return
                machine.restore_chunk(piece)
                place += 1

    def _fetch_chunk(self, source: NodeId, number: int, place: int) -> Steps[bytes | None]:
        """Return the piece of that number; None if the other node does not send it."""
        self._request_chunk(source, number, place)
        yield
        self._chunk_timer.set(None)
        return self._received_chunk

    # A function of its own: mypyc would take `_received_chunk` for unchanged in a generator that sets and returns it.
    def _request_chunk(self, source: NodeId, number: int, place: int) -> None:
        self._awaited_chunk, self._received_chunk = (number, place), None
        self._log.applier.pause()
        self._links.send(source, CheckMessage(Subject.CONTENT_REQUEST, number, place))
        self._chunk_timer.set_in(_CHUNK_TIMEOUT_US)

    def _on_chunk_timeout(self) -> None:
        self._tries += 1
        self._log.applier.resume()
        if self._tries > _TRIES_MAX:
            reason = "its content differs from the others', and none of them has sent theirs"
            self._host.stop(EXIT_FAILED, f"{reason}: start it again")

    # --- the leader ------------------------------------------------------------------------

    def _on_digests(self, sender: NodeId, word: CheckMessage) -> None:
        if self._round is None or word.check_id != self._round.check_id:
            return
        self._round.digests[sender] = word.data
        if self._round.awaited_nodes <= self._round.digests.keys():
            self._evaluate_digests()

    def _evaluate_digests(self) -> None:
        """All digests are there, or the time for them is up."""
        found = self._round
        if found is None or found.keys_request is not None:
            self._finish_round(())
            return
        self._evaluation_timer.set_in(_SHORT_DELAY_US)  # for the keys
        right, wrong, _ = self._partition_by_digest(found)
        if not wrong:
            self._finish_round(())
            return
        us = self._identity.node_id
        other = wrong[0] if us in right else right[0]
        ours, theirs = found.digests.get(us, b""), found.digests[other]
        part = next(
            (
                n
                for n in range(PART_COUNT)
                if _digest_of_part(ours, n) != _digest_of_part(theirs, n)
            ),
            None,
        )
        found.keys_request = other, PART_COUNT if part is None else part
        if part is None:
            self._finish_round(())
        else:
            self._links.send(other, CheckMessage(Subject.KEYS_REQUEST, found.check_id, part))

    def _on_key_digests(self, sender: NodeId, word: CheckMessage) -> None:
        found, content = self._round, self._frozen_state
        if found is None or found.keys_request != (sender, word.index) or content is None:
            return
        said = decode_payload(word.data)
        listed = said if isinstance(said, tuple) else ()
        theirs = {digest: None for one in listed for digest in _parse_key_digest(one)}
        ours = dict.fromkeys(content[1].key_digests(word.index))
        odd = [one for one in ours if one not in theirs] + [
            one for one in theirs if one not in ours
        ]
        keys = dict.fromkeys([b"%d:%b" % (number, key) for number, key, _ in odd])
        self._finish_round(tuple(keys)[:_REPORTED_KEYS_MAX])

    def _partition_by_digest(self, found: _CheckRound) -> tuple[list[NodeId], list[NodeId], bool]:
        """The largest group of voters with equal data, the nodes outside of it, and whether the group is a majority."""
        nodes = [one.node_id for one in self._raft_driver.status.configuration.members]
        voters = {
            one.node_id for one in self._raft_driver.status.configuration.members if one.is_voter
        }
        groups: dict[bytes, list[NodeId]] = {}
        for node_id in nodes:
            if node_id in found.digests:
                groups.setdefault(found.digests[node_id], []).append(node_id)
        right = max(groups.values(), key=lambda group: len(voters & set(group)), default=[])
        wrong = [node_id for node_id in nodes if node_id in found.digests and node_id not in right]
        return right, wrong, len(voters & set(right)) * 2 > len(voters)

    def _finish_round(self, keys: tuple[bytes, ...]) -> None:
        """Send the result to all nodes; start the next comparison soon if a node differs."""
        found, self._round = self._round, None
        self._evaluation_timer.set(None)
        if found is None:
            return
        _, wrong, has_majority = self._partition_by_digest(found)
        configuration, before = (
            self._raft_driver.status.configuration,
            self._status.last_check_result,
        )
        differences: list[DivergedNode] = []
        for node_id in wrong:
            member = configuration.member(node_id)
            earlier = before.find_diverged_node(node_id) if before is not None else None
            count = int(has_majority) + (earlier.consecutive_count if earlier is not None else 0)
            name = member.name if member is not None else ""
            differences.append(DivergedNode(node_id=node_id, name=name, consecutive_count=count))
        result = CheckResult(
            unix_ms=self._log.log_clock.unix_time_ms(),
            diverged_nodes=tuple(differences),
            has_majority=has_majority,
            keys=keys,
        )
        for member in configuration.members:
            if member.node_id != self._identity.node_id:
                word = CheckMessage(Subject.RESULT, found.check_id, 0, result.encode())
                self._links.send(member.node_id, word)
        self._on_result(result)
        self._reply_to_all(
            ErrorReply(f"ERR {result}")
            if wrong
            else Simple(f"Equal: {len(found.digests)} of {len(configuration.members)} nodes")
        )
        if has_majority and wrong and self._raft_driver.is_leading:
            self._start_timer.set_in(_SHORT_DELAY_US)

    def _on_result(self, result: CheckResult | None) -> None:
        if result is None:
            return
        self._status.last_check_result = result
        if result.diverged_nodes:
            self._host.turn.error("nodes do not hold the same", result=str(result))
        is_wrong = self._has_diverged(result)
        self._log.admission.set_diverged(has_diverged=is_wrong)
        if is_wrong and self._raft_driver.is_leading:
            self._raft_driver.request_transfer(None, lambda _: None)

    def _reply_to_all(self, reply: Reply) -> None:
        answers, self._reply_callbacks = self._reply_callbacks, []
        self._reply_timer.set(None)
        for answer in answers:
            answer(reply)


def _digest_of_part(digests: bytes, number: int) -> bytes:
    return digests[number * DIGEST_BYTES : (number + 1) * DIGEST_BYTES]
