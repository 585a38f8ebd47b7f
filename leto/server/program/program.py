"""The requests of a program to the node in its process.

Responsible for the program's commands, reads and changes of the cluster. Commands go into the waiting batch, like those of
clients. The program may call the methods at any time on the server's thread; the node does the work in its next turn, for which
the world gives it a `ClockTicked`.

Invariants:
    1. Each request gets one result or one failure, unless the node ends before.
    2. A command gets its result when this node has applied it.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import TypeAlias

from leto.raft.actions import Outcome, Readable
from leto.raft.configuration import MemberRole
from leto.raft.events import ReadPolicy
from leto.raft.types import Micros
from leto.resp import ErrorReply, Reply, Request, encode_requests
from leto.server.admin.door import AdminDoor
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.batches import FOR_EVER
from leto.server.log.log import Log
from leto.server.log.member import Member
from leto.server.log.slots import NoClient, WriteSlot
from leto.server.program.comparison import Comparing, Outcomes, are_compared
from leto.server.program.failures import NotDone, Refused, failure_in, failure_of
from leto.server.program.watchers import Watchers

Answered: TypeAlias = Callable[[bytes | NotDone], None]


class Program:
    """Takes the requests of a program."""

    def __init__(
        self,
        host: Host,
        log: Log,
        door: AdminDoor,
        outcomes: Outcomes | None = None,
    ) -> None:
        self._batches = log.batches
        self._objections = log.objections
        self._status = door.status
        self._orders = door.orders
        self._outcomes = outcomes  # None if the node replicates keys and values
        self.asked = deque[Callable[[Member], None]]()  # since the last turn
        self.watchers = Watchers()
        self._comparing: Comparing | None = None
        if outcomes is not None:
            self._comparing = Comparing(outcomes, host.timers, log, door.status)

    @property
    def is_settled(self) -> bool:
        """Whether the node has booted, and is a full member of its cluster.

        A node that is a cluster of one must also lead it.
        """
        node = self._status.member
        if node is None:
            return False
        status, us = node.replica.status, node.identity.node_id
        ours = status.committed_configuration.member(us)
        if ours is None or ours.role is MemberRole.JOINING:
            return False
        return status.is_ready or status.configuration.voters != (us,)

    @property
    def leader_address(self) -> str | None:
        """The leader's address, if a leader is known."""
        return self._status.leader_address

    @property
    def programs(self) -> Mapping[str, int | None]:
        """The version of the program of each other member, by name; None if the member was never heard."""
        consensus = self._status.consensus
        return {} if consensus is None else consensus.programs

    def do(self, work: Callable[[], None]) -> None:
        """Do this work in the next turn."""
        self.asked.append(lambda _node: work())

    def put(self, request: Request, then: Callable[[Reply], None]) -> None:
        """Put a request into the log, however long that takes. Call this during a turn.

        `then` gets the machine's answer, or an error that says why there is none.
        """
        self._put(request, encode_requests([request]), then, FOR_EVER)

    def propose(self, command: bytes, answered: Answered) -> None:
        """Replicate a command; `answered` gets its result, or why there is none.

        Raises:
            TypeError: the command is not bytes.
        """
        # Now, so that the caller gets the error; `%b` names the wrong type.
        body = encode_requests([(b"%b" % (command,),)])
        self.asked.append(lambda _node: self._propose(command, body, answered))

    def read(self, policy: ReadPolicy, readable: Callable[[Readable | NotDone], None]) -> None:
        """Ask when the machine is recent enough for a read: `readable` is called in that moment."""

        def answered(node: Member, outcome: Outcome) -> None:
            if not isinstance(outcome, Readable):
                readable(failure_of(outcome, self.leader_address))
            elif node.storage.is_restoring:
                readable(Refused("the state machine is being restored"))
            elif self._outcomes is not None and are_compared(node.consensus, self._outcomes):
                self._outcomes.when_certain(lambda: readable(outcome))
            else:
                readable(outcome)

        self.asked.append(
            lambda node: node.replica.request_read(lambda outcome: answered(node, outcome), policy)
        )

    def transfer(self, name: str | None, answered: Answered) -> None:
        """Make the node of that name the leader; None: the most suitable one."""
        self._order(answered, b"RAFT", b"TRANSFER", *([] if name is None else [name.encode()]))

    def change_lease(self, lease_us: Micros, answered: Answered) -> None:
        """Set the length of read leases; 0: no leases."""
        self._order(answered, b"RAFT", b"LEASE", b"%d" % (lease_us // 1000))

    def remove(self, name: str, answered: Answered) -> None:
        """End the membership of the node of that name."""
        self._order(answered, b"LEAVE", name.encode())

    def _order(self, answered: Answered, *request: bytes) -> None:
        """Send an operator's command to the leader."""

        def answer(reply: Reply) -> None:
            answered(failure_in(reply) if isinstance(reply, ErrorReply) else b"")

        self.asked.append(lambda _node: self._orders.perform(request, answer))

    def serve(self, node: Member) -> None:
        """Do the requests since the last turn."""
        while self.asked:
            self.asked.popleft()(node)

    def _propose(self, command: bytes, body: bytes, answered: Answered) -> None:
        def told(result: Reply) -> None:
            assert isinstance(result, bytes | ErrorReply), "a program's machine returns bytes"
            answered(result if isinstance(result, bytes) else failure_in(result))

        self._put((command,), body, told, self._status.turn.now)

    def _put(
        self, request: Request, body: bytes, then: Callable[[Reply], None], since: Micros
    ) -> None:
        slot = WriteSlot(NoClient(), [request], since)
        slot.then = then
        bytes_max = self._status.settings.limits.write_bytes_max
        objection = self._objections.to_writes()
        if objection is None and len(body) > bytes_max:
            objection = errors.too_large(len(body), bytes_max)
        if objection is not None:
            slot.refuse(objection)
        else:
            self._batches.add(slot, body)
            if self._comparing is not None:
                self._comparing.command_proposed()
