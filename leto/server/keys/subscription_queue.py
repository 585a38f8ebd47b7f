"""The place in the log at which a subscription starts or ends.

Another node may have acknowledged a message that this node has not applied yet. So SUBSCRIBE,
UNSUBSCRIBE and their variants wait for a read barrier. But many clients do not wait for the
confirmation before they publish on another connection, and that message may overtake the barrier.
A command therefore also takes effect just before a message that is known to be younger.

Without a leader, or at the reply deadline, a command takes effect where this node stands.

Invariants:
    1. The commands take effect in the order of their arrival.
    2. While a client has a command in the queue, its other requests wait; see `admission`.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from leto.kv.storage.meter import ResourceMeter
from leto.raft.actions import RoleName
from leto.raft.types import Index, Micros, Term
from leto.resp import ErrorReply, Request
from leto.server.clients.connection_state import SubscriptionKind
from leto.server.clients.connections import ClientConnection, CommandHandler
from leto.server.clients.pubsub import PubSub
from leto.server.host.turn import Turn
from leto.server.keys.admission import RequestAdmission
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import PendingReply

# The node itself sends these messages, and a client that waited for a barrier could miss one.
_LOCAL_CHANNEL_SUFFIXES: Final = (b"switch-master", b"__redis__:invalidate")


class _Change(PendingReply):
    """The pending reply to a command that subscribes or unsubscribes."""

    __slots__ = ("_on_timeout", "client", "is_queued", "last_index", "leading_term")

    def __init__(
        self,
        client: ClientConnection,
        request: Request,
        now: Micros,
        on_timeout: Callable[[_Change], None],
    ) -> None:
        super().__init__(client, [request], now)
        self._on_timeout = on_timeout
        self.client = client
        self.is_queued = True
        # This node's term and last entry when the command arrived, if it was the leader.
        self.leading_term: Term = 0
        self.last_index: Index = 0

    def reject(self, _error: ErrorReply) -> None:
        """Let the command take effect, because its barrier has timed out."""
        self._on_timeout(self)


class SubscriptionQueue:
    """The commands of this node's clients that wait to change their subscriptions."""

    def __init__(
        self, turn: Turn, log: ReplicatedLog, pubsub: PubSub, checks: RequestAdmission
    ) -> None:
        self._turn = turn
        self._log = log
        self._pubsub = pubsub
        self._checks = checks
        self._changes: deque[_Change] = deque()
        self.handlers: Final[dict[str, CommandHandler]] = dict.fromkeys(
            pubsub.handlers, self._serve
        )

    def _serve(self, connection: ClientConnection, request: Request) -> None:
        """Queue a command behind a read barrier, unless it needs none or cannot get one."""
        log = self._log
        is_local = any(name.endswith(_LOCAL_CHANNEL_SUFFIXES) for name in request[1:])
        if not connection.queued_subscription_count and (
            is_local or not self._checks.can_get_barrier
        ):
            self._pubsub.serve(connection, request)
            return
        change = _Change(connection, request, self._turn.now, self._execute_up_to)
        change.leading_term, change.last_index = self._end_of_own_log()
        self._changes.append(change)
        connection.queued_subscription_count += 1
        connection.add_pending(change)
        log.deadlines.add_pending(change)
        log.reads.after_read_barrier(partial(self._execute_up_to, change))

    def publish(self, channel: bytes, message: bytes, is_sharded: bool) -> int:  # noqa: FBT001 - a hook
        """Deliver a message of the entry that is being applied, and count its receivers."""
        while self._changes and self._precedes_current_write(self._changes[0]):
            self._execute(self._changes.popleft())
        return self._pubsub.publish(channel, message, is_sharded)

    def count_receivers(self, channel: bytes, is_sharded: bool, meter: ResourceMeter) -> int:  # noqa: FBT001 - a hook
        """Count the receivers of a script's message, also those that are about to subscribe.

        Only the leader runs such a script, so its entry follows all commands in the queue.
        """
        kind = SubscriptionKind.SHARD if is_sharded else SubscriptionKind.CHANNEL
        command_name = f"{kind.value}subscribe".encode()
        newcomers: dict[ClientConnection, None] = {}
        for change in self._changes:
            client, request = change.client, change.requests[0]
            meter.charge(len(request))
            is_subscribing = request[0].lower() == command_name and channel in request[1:]
            if is_subscribing and channel not in client.subscriptions.get(kind, ()):
                newcomers[client] = None
        return len(newcomers) + self._pubsub.count_receivers(channel, is_sharded, meter)

    def _precedes_current_write(self, change: _Change) -> bool:
        """Return whether the write that is being applied surely entered the log after `change`."""
        applier, (leading_term, _) = self._log.applier, self._end_of_own_log()
        if leading_term and leading_term == change.leading_term:
            assert applier.running_index is not None, "only entries have messages"
            return applier.running_index > change.last_index
        if isinstance(writer := applier.current_requester, ClientConnection):
            for pending in writer.pending:
                if isinstance(pending, PendingReply) and pending.is_unresolved():
                    return pending.received_at >= change.received_at
        return False

    def _end_of_own_log(self) -> tuple[Term, Index]:
        """Return the term and the last index if this node is the leader, and otherwise zeros."""
        view = self._log.admission.cluster_view
        if view is None or view.raft.role is not RoleName.LEADER:
            return 0, 0
        return view.raft.current_term, view.raft.last_log.index

    def _execute_up_to(self, change: _Change) -> None:
        while change.is_queued:
            self._execute(self._changes.popleft())

    def _execute(self, change: _Change) -> None:
        """Change a client's subscriptions and confirm that, unless the client has left."""
        client, request = change.client, change.requests[0]
        change.is_queued = False
        client.queued_subscription_count -= 1
        if change.is_unresolved():
            reply = self._checks.recheck(client, change) or self._pubsub.execute(client, request)
            if isinstance(reply, ErrorReply):
                change.resolve([reply])
            else:
                client.resolve_unfiltered(change, reply)
