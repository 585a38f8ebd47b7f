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
from leto.server.admin.frontend import AdminFrontend
from leto.server.host.host import Host
from leto.server.log import errors
from leto.server.log.batches import FAR_FUTURE_US
from leto.server.log.log import ReplicatedLog
from leto.server.log.member import LocalMember
from leto.server.log.pending import InternalRequester, PendingWrite
from leto.server.program.consistency_check import (
    ChecksumExchange,
    ResultChecksum,
    is_check_supported,
)
from leto.server.program.failures import NotDone, Refused, error_from_outcome, error_from_reply
from leto.server.program.watchers import Watchers

ResultCallback: TypeAlias = Callable[[bytes | NotDone], None]


class Program:
    """Takes the requests of a program."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        door: AdminFrontend,
        checksum: ResultChecksum | None = None,
    ) -> None:
        self._batches = log.batches
        self._admission = log.admission
        self._status = door.status
        self._leader_commands = door.leader_commands
        self._checksum = checksum  # None if the node replicates keys and values
        self.queued_work = deque[Callable[[LocalMember], None]]()  # since the last turn
        self.watchers = Watchers()
        self._checksum_exchange: ChecksumExchange | None = None
        if checksum is not None:
            self._checksum_exchange = ChecksumExchange(checksum, host.timers, log, door.status)

    @property
    def is_ready(self) -> bool:
        """Whether the node has booted, and is a full member of its cluster.

        A node that is a cluster of one must also lead it.
        """
        node = self._status.member
        if node is None:
            return False
        status, us = node.raft_driver.status, node.identity.node_id
        ours = status.committed_configuration.member(us)
        if ours is None or ours.role is MemberRole.JOINING:
            return False
        return status.is_ready or status.configuration.voters != (us,)

    @property
    def leader_address(self) -> str | None:
        """The leader's address, if a leader is known."""
        return self._status.leader_address

    @property
    def program_versions(self) -> Mapping[str, int | None]:
        """The version of the program of each other member, by name; None if the member was never heard."""
        consensus = self._status.cluster_view
        return {} if consensus is None else consensus.program_versions

    def schedule(self, work: Callable[[], None]) -> None:
        """Do this work in the next turn."""
        self.queued_work.append(lambda _node: work())

    def submit_request(self, request: Request, on_reply: Callable[[Reply], None]) -> None:
        """Put a request into the log, however long that takes. Call this during a turn.

        `then` gets the machine's answer, or an error that says why there is none.
        """
        self._submit_write(request, encode_requests([request]), on_reply, FAR_FUTURE_US)

    def propose(self, command: bytes, on_result: ResultCallback) -> None:
        """Replicate a command; `answered` gets its result, or why there is none.

        Raises:
            TypeError: the command is not bytes.
        """
        # Now, so that the caller gets the error; `%b` names the wrong type.
        body = encode_requests([(b"%b" % (command,),)])
        self.queued_work.append(lambda _node: self._propose(command, body, on_result))

    def read(self, policy: ReadPolicy, readable: Callable[[Readable | NotDone], None]) -> None:
        """Ask when the machine is recent enough for a read: `readable` is called in that moment."""

        def answered(node: LocalMember, outcome: Outcome) -> None:
            if not isinstance(outcome, Readable):
                readable(error_from_outcome(outcome, self.leader_address))
            elif node.storage.is_restoring:
                readable(Refused("the state machine is being restored"))
            elif self._checksum is not None and is_check_supported(
                node.cluster_view, self._checksum
            ):
                self._checksum.after_verified(lambda: readable(outcome))
            else:
                readable(outcome)

        self.queued_work.append(
            lambda node: node.raft_driver.request_read(
                lambda outcome: answered(node, outcome), policy
            )
        )

    def transfer(self, name: str | None, answered: ResultCallback) -> None:
        """Make the node of that name the leader; None: the most suitable one."""
        self._send_admin_command(
            answered, b"RAFT", b"TRANSFER", *([] if name is None else [name.encode()])
        )

    def change_lease(self, lease_us: Micros, answered: ResultCallback) -> None:
        """Set the length of read leases; 0: no leases."""
        self._send_admin_command(answered, b"RAFT", b"LEASE", b"%d" % (lease_us // 1000))

    def remove(self, name: str, answered: ResultCallback) -> None:
        """End the membership of the node of that name."""
        self._send_admin_command(answered, b"LEAVE", name.encode())

    def _send_admin_command(self, answered: ResultCallback, *request: bytes) -> None:
        """Send an operator's command to the leader."""

        def answer(reply: Reply) -> None:
            answered(error_from_reply(reply) if isinstance(reply, ErrorReply) else b"")

        self.queued_work.append(lambda _node: self._leader_commands.execute(request, answer))

    def run_queued_work(self, node: LocalMember) -> None:
        """Do the requests since the last turn."""
        while self.queued_work:
            self.queued_work.popleft()(node)

    def _propose(self, command: bytes, body: bytes, answered: ResultCallback) -> None:
        def told(result: Reply) -> None:
            assert isinstance(result, bytes | ErrorReply), "a program's machine returns bytes"
            answered(result if isinstance(result, bytes) else error_from_reply(result))

        self._submit_write((command,), body, told, self._status.turn.now)

    def _submit_write(
        self, request: Request, body: bytes, then: Callable[[Reply], None], since: Micros
    ) -> None:
        slot = PendingWrite(InternalRequester(), [request], since)
        slot.transform = then
        bytes_max = self._status.settings.limits.write_bytes_max
        rejection = self._admission.check_write()
        if rejection is None and len(body) > bytes_max:
            rejection = errors.too_large(len(body), bytes_max)
        if rejection is not None:
            slot.reject(rejection)
        else:
            self._batches.add(slot, body)
            if self._checksum_exchange is not None:
                self._checksum_exchange.on_command_proposed()


# Names from earlier releases.
Answered = ResultCallback
