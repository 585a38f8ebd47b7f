"""Three real Raft nodes, driven through the situations in which they use their storage.

The driver is as simple as possible: messages arrive at once, and each action is finished before the
next one starts. So the stores see the actions in the order in which the nodes return them.
"""

from collections import deque
from collections.abc import Callable, Mapping
from itertools import count
from typing import Final

import attrs

from leto.raft import Config, Node
from leto.raft import actions as act
from leto.raft import events as ev
from leto.raft.configuration import AddMember, ChangeAddress, Configuration, Member, RemoveMember
from leto.raft.entries import SnapshotMark
from leto.raft.types import EntryId, Micros, NodeId
from leto_sim.api.log_stores.checked_store import CheckedStore
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND


def _member(node_id: NodeId) -> Member:
    return Member(node_id=node_id, name=f"id{node_id}", address=f"host{node_id}:1")


NODE_IDS: Final = (NodeId(1), NodeId(2), NodeId(3))
INITIAL_SNAPSHOT: Final = SnapshotMark(configuration=Configuration(tuple(map(_member, NODE_IDS))))
_CONFIG: Final = Config(snapshot_chunk_bytes=1_000, trailing_entries=2)
_SNAPSHOT_SIZES: Final = range(2_000, 3_500, 250)  # some are whole numbers of chunks
_COMMAND_SIZES: Final = (0, 1, 20, 20, 5_000)
_RESTART_PROBABILITY: Final = 0.04  # after each change of a store
_RESTART_PROBABILITY_IN_SNAPSHOT: Final = 0.15  # while a snapshot is half taken or received
_TIMEOUT_US: Final = 600 * SECOND


class StoreCluster:
    """A cluster whose nodes use the given stores, and restart at random between two actions."""

    def __init__(self, stores: Mapping[NodeId, CheckedStore], seed: int) -> None:
        """Start one node on each store. `seed` determines all random choices."""
        self._stores = stores
        self._seed = seed
        self._rng = stream(seed, "log stores")
        self._now: Micros = 0
        self._request_ids = count(1)
        self._events: deque[tuple[NodeId, ev.Event]] = deque()
        self._isolated: NodeId | None = None
        self._snapshots_while_receiving = False
        self._nodes: dict[NodeId, Node] = {}
        for node_id in stores:
            self._restart(node_id)

    def run(self) -> None:
        """Let a follower and a leader miss entries, with and without a snapshot, and one rejoin."""
        episodes = [
            (isolates_the_leader, with_snapshot)
            for isolates_the_leader in (False, True)
            for with_snapshot in (False, True)
        ]
        self._rng.shuffle(episodes)
        for isolates_leader, takes_snapshot in episodes:
            self._run_episode(isolates_leader=isolates_leader, takes_snapshot=takes_snapshot)
        self._rejoin_from_snapshot()
        for node_id in self._stores:
            self._restart(node_id)

    def _run_episode(self, *, isolates_leader: bool, takes_snapshot: bool) -> None:
        """Isolate a node while the others commit entries, and then let it catch up.

        The isolated node is the leader if `isolates_leader`, or else a follower. With
        `takes_snapshot`, the others take snapshots meanwhile. An address change puts a
        configuration entry into the log.
        """
        leader = self._await_leader()
        followers = [node_id for node_id in self._nodes if node_id != leader]
        self._isolated = leader if isolates_leader else self._rng.choice(followers)
        if isolates_leader:  # these entries will be truncated
            self._propose(leader, self._rng.choice((1, 3, 15)))
        self._propose(self._await_leader(), 4)
        leader = self._await_leader()
        change = ChangeAddress(leader, f"host{leader}:{next(self._request_ids) + 1}")
        self._deliver(leader, ev.ChangeRequested(next(self._request_ids), (change,)))
        self._propose(self._await_leader(), self._rng.randint(1, 3))
        if takes_snapshot:
            for node_id in self._connected:
                self._deliver(node_id, ev.SnapshotRequested(next(self._request_ids)))
        self._isolated = None
        self._run_until(self._is_converged)

    def _rejoin_from_snapshot(self) -> None:
        """Remove an isolated follower, and add it again after a snapshot that does not name it.

        That snapshot replaces its log, so only `HardState.was_admitted` shows that it was a member.
        While the snapshot arrives, the follower takes one of its own, and compacts its store.
        """
        self._propose(self._await_leader(), 1)
        self._run_until(self._is_converged)
        leader = self._await_leader()
        follower = self._isolated = self._rng.choice([n for n in self._nodes if n != leader])
        self._set_membership(follower, is_member=False)
        self._propose(self._await_leader(), 4)
        for node_id in self._connected:
            self._deliver(node_id, ev.SnapshotRequested(next(self._request_ids)))
        self._isolated, self._snapshots_while_receiving = None, True
        self._set_membership(follower, is_member=True)

    def _set_membership(self, node_id: NodeId, *, is_member: bool) -> None:
        """Add or remove a node. A restart may lose the request, which is then repeated."""
        change = AddMember(_member(node_id)) if is_member else RemoveMember(node_id)
        while self._nodes[self._await_leader()].status.configuration.is_voter(node_id) != is_member:
            request = ev.ChangeRequested(next(self._request_ids), (change,))
            self._deliver(self._await_leader(), request)
            self._run_until(self._is_converged)

    @property
    def _connected(self) -> list[NodeId]:
        """The ids of all nodes except the one that is isolated."""
        return [node_id for node_id in self._nodes if node_id != self._isolated]

    def _ready_leaders(self) -> list[NodeId]:
        """Return the connected nodes that lead and have committed an entry of their term."""
        return [node_id for node_id in self._connected if self._nodes[node_id].status.is_ready]

    def _await_leader(self) -> NodeId:
        """Run until exactly one connected node is a ready leader, and return its id."""
        self._run_until(lambda: len(self._ready_leaders()) == 1)
        return self._ready_leaders()[0]

    def _is_converged(self) -> bool:
        """Return whether there is a leader, and the connected nodes have got equally far."""
        statuses = [self._nodes[node_id].status for node_id in self._connected]
        positions = {(status.last_log, status.last_applied) for status in statuses}
        return len(positions) == 1 and bool(self._ready_leaders())

    def _propose(self, node_id: NodeId, command_count: int) -> None:
        """Propose random commands to a node, and handle all resulting events."""
        sizes = self._rng.choices(_COMMAND_SIZES, k=command_count)
        proposals = [
            ev.Proposal(next(self._request_ids), self._rng.randbytes(size)) for size in sizes
        ]
        self._deliver(node_id, ev.CommandsProposed(tuple(proposals)))

    def _deliver(self, node_id: NodeId, event: ev.Event) -> None:
        """Deliver an event to a node, and handle all events that result from it."""
        self._events.append((node_id, event))
        self._handle_events()

    def _run_until(self, condition: Callable[[], bool]) -> None:
        """Fire the nodes' timers until the condition holds."""
        timeout_at = self._now + _TIMEOUT_US
        while not condition():
            assert self._now < timeout_at, "the cluster made no progress before the timeout"
            deadline, node_id = min(
                (timeout_at if node.deadline is None else node.deadline, node_id)
                for node_id, node in self._nodes.items()
            )
            self._now = max(self._now, deadline)
            self._deliver(node_id, ev.TimerFired())

    def _handle_events(self) -> None:
        """Handle queued events until none is left, restarting nodes at random between actions."""
        while self._events:
            node_id, event = self._events.popleft()
            for action in self._nodes[node_id].handle(event, self._now):
                if (completion := self._perform(node_id, action)) is not None:
                    self._events.append((node_id, completion))
                if self._rng.random() < _restart_probability(action):
                    self._restart(node_id)
                    break

    def _perform(self, node_id: NodeId, action: act.Action) -> ev.Event | None:
        """Perform an action, and return the event that reports its completion, if it has one."""
        store = self._stores[node_id]
        match action:
            case act.Send(to=to, message=message) if self._isolated not in {node_id, to}:
                self._events.append((to, ev.MessageReceived(node_id, message)))
            case act.Apply(entries=entries):
                return ev.Applied(entries[-1].id.index)
            case act.Write(seq=seq):
                store.write(action)
                if action.chunk is not None and self._snapshots_while_receiving:
                    request = ev.SnapshotRequested(next(self._request_ids))
                    self._events.appendleft((node_id, request))
                return ev.Written(seq)
            case act.TakeSnapshot(last_included=last_included):
                return store.save_snapshot(last_included, self._snapshot_content_at(last_included))
            case act.RestoreSnapshot(snapshot=snapshot):
                store.load_snapshot(snapshot)
                return ev.SnapshotRestored(snapshot.last_included)
            case act.ReadSnapshotChunk(transfer=transfer_id, offset=offset):
                chunk_bytes = store.read_snapshot_chunk(action)
                return ev.SnapshotChunkRead(transfer=transfer_id, offset=offset, data=chunk_bytes)
            case act.ReadEntries(read=read_id):
                return ev.EntriesRead(read_id, store.read_entries(action))
            case act.Compact():
                store.compact(action)
            case _:
                pass
        return None

    def _snapshot_content_at(self, last_included: EntryId) -> bytes:
        """Return the content of a snapshot, which is the same on every node."""
        rng = stream(self._seed, "snapshot", last_included.index)
        return rng.randbytes(rng.choice(_SNAPSHOT_SIZES))

    def _restart(self, node_id: NodeId) -> None:
        """Start a node from its store, and drop the events for its previous incarnation.

        If the store can read old entries, limit the in-memory log to one byte, so that the node
        must read them from the store. A limit of 0 keeps the whole log in memory.
        """
        store = self._stores[node_id]
        restored = store.restart(node_id)
        config = attrs.evolve(_CONFIG, log_memory_bytes=1 if store.can_read_entries else 0)
        self._nodes[node_id] = Node(
            config, restored, stream(self._seed, "node", node_id, restored.incarnation)
        )
        self._events = deque(item for item in self._events if item[0] != node_id)


def _restart_probability(action: act.Action) -> float:
    """Return the probability with which a node restarts right after an action."""
    if isinstance(action, act.TakeSnapshot):
        return _RESTART_PROBABILITY_IN_SNAPSHOT
    if isinstance(action, act.Write):
        is_in_snapshot = action.chunk is not None or action.snapshot is not None
        return _RESTART_PROBABILITY_IN_SNAPSHOT if is_in_snapshot else _RESTART_PROBABILITY
    return 0.0
