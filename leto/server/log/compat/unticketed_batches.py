"""Batches without tickets, for a cluster in which some member lacks ticket support.

A node normally recognises its own batch in the log by its ticket (`leto.server.log.entries`).
Without tickets, nothing is forwarded and each entry holds one batch of the leader. So the leader
recognises its batches of one term by their order.
"""

from collections import deque

from leto.raft.types import Term
from leto.ropes import Rope
from leto.server.log.batches import Batch, WriteBatcher
from leto.server.log.cluster_view import ClusterView
from leto.server.log.machine import LoggedMachine


def all_support_tickets(machine: LoggedMachine, cluster_view: ClusterView | None) -> bool:
    """Return whether every member supports tickets, according to the log or their handshakes.

    The log's command level proves this once it has reached `tickets_level`. Otherwise each member
    must have reported support for write forwarding, which came in the same release. `cluster_view`
    is None while the node is booting.
    """
    if machine.command_level >= machine.tickets_level:
        return True
    return cluster_view is not None and cluster_view.all_support_forwarding


class UnticketedBatches:
    """The order in which this node, as the leader, has proposed batches without a ticket."""

    def __init__(self, batches: WriteBatcher) -> None:
        self._batches = batches
        self._batch_ids: deque[int] = deque()  # some may no longer be in flight

    def encode(self, batch: Batch) -> Rope:
        """Encode a proposed batch without a ticket, and queue its id for `take_committed`."""
        self._batch_ids.append(batch.batch_id)
        return batch.sealed_body

    def take_committed(self, term: Term) -> Batch | None:
        """Remove and return the oldest in-flight batch without a ticket, if it belongs to `term`.

        Call this when such a batch is being applied. None means that this node did not send it.
        """
        while self._batch_ids:
            batch = self._batches.find_in_flight(self._batch_ids[0])
            if batch is not None and batch.term != term:
                return None
            batch_id = self._batch_ids.popleft()
            if batch is not None:
                return self._batches.take_committed(batch_id)
        return None
