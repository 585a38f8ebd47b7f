"""A follower that answers its leader from an old copy of its disk.

An old copy that nobody notices can vote twice, which no protocol survives. So the copy runs beside
the real follower, and talks only to a leader that has already seen the follower acknowledge more.
A correct leader gains nothing from it. One that sends it the lost entries again goes on to commit
entries that no quorum of the real nodes has.
"""

from collections import deque
from random import Random

from leto.raft import Config, Node, Restored
from leto.raft.actions import Action, Apply, RestoreSnapshot, Send, Write
from leto.raft.entries import HardState
from leto.raft.events import Applied, Event, MessageReceived, SnapshotRestored, Written
from leto.raft.messages import AppendEntries, AppendEntriesResponse
from leto.raft.types import BEFORE_LOG, Index, NodeId
from leto_sim.systems.cores.process import CoreProcess


class OutdatedFollower:
    """A Raft node with a follower's id and a part of its leader's log. Its disk takes no time."""

    def __init__(
        self, leader: CoreProcess, follower_id: NodeId, last_index: Index, rng: Random
    ) -> None:
        """Start the copy with the leader's entries up to `last_index`."""
        snapshot = leader.status.snapshot
        first_index = 1 if snapshot is None else snapshot.before_log.index + 1
        restored = Restored(
            node_id=follower_id,
            incarnation=1,
            hard_state=HardState(leader.status.current_term),
            snapshot=snapshot,
            applied=BEFORE_LOG if snapshot is None else snapshot.last_included,
            entries=tuple(
                entry
                for entry in leader.memory_log.entries
                if first_index <= entry.id.index <= last_index
            ),
        )
        self._leader = leader
        self._term = leader.status.current_term
        self._follower_id = follower_id
        self._node = Node(Config(), restored, rng)

    def responses_to(self, action: Action) -> list[AppendEntriesResponse]:
        """Return the copy's responses if the leader's action sends it entries or a heartbeat.

        The copy's own writes, applies and restores complete at once.
        """
        if not isinstance(action, Send) or action.to != self._follower_id:
            return []
        message = action.message
        # A heartbeat at `BEFORE_LOG` matches any log, so the leader could not notice the loss.
        if not isinstance(message, AppendEntries) or message.prev == BEFORE_LOG:
            return []
        if message.term != self._term:
            return []
        responses: list[AppendEntriesResponse] = []
        events = deque[Event]([MessageReceived(self._leader.node_id, message)])
        while events:
            for own_action in self._node.handle(events.popleft(), 0):
                match own_action:
                    case Send(message=AppendEntriesResponse() as response):
                        responses.append(response)
                    case Write(seq=seq):
                        events.append(Written(seq))
                    case Apply(entries=entries):
                        events.append(Applied(entries[-1].id.index))
                    case RestoreSnapshot(snapshot=snapshot):
                        events.append(SnapshotRestored(snapshot.last_included))
                    case _:
                        pass
        return responses


def start_outdated_follower(
    leader: CoreProcess, rng: Random
) -> tuple[NodeId, OutdatedFollower] | None:
    """Start a node from an outdated copy of a random follower's log, which lacks some entries.

    Return the follower's id and that node, or None if no follower has an entry to lose.
    """
    snapshot = leader.status.snapshot
    last_index_min = max(1, 0 if snapshot is None else snapshot.last_included.index)
    followers = [
        candidate for candidate in leader.status.followers if candidate.match_index > last_index_min
    ]
    if not followers or leader.memory_log.before_log.index > last_index_min:
        return None
    follower = rng.choice(followers)
    last_index = rng.randrange(last_index_min, follower.match_index)
    return follower.node_id, OutdatedFollower(leader, follower.node_id, last_index, rng)
