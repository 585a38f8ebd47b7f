"""A user's state machine in whole servers, under the checkers' eyes."""

from collections import deque
from collections.abc import Iterable, Sequence

from leto.machine import StateMachine
from leto.raft.entries import Command, Entry
from leto.server.program.bytes_machine import SNAPSHOT_FORMAT
from leto_sim.checkers.observed_node import ObservedNode
from leto_sim.checkers.state_machine import DeterminismChecker, call_checked, restore_checked
from leto_sim.server_level.server_log import requests_in
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.trace import Journal


class UserMachine(StateMachine):
    """The machine of one life of a server. A workload's number stands before each command."""

    def __init__(self, name: str, parts: SystemUnderTest, journal: Journal) -> None:
        self.machine = parts.machine()
        self.returns_wrong_results = False  # its program comes to other results
        self._name = name
        self._journal = journal
        self._command_offset = parts.workload.header_bytes
        self._compares_contents = parts.compares_every_content
        # In entries that were not compared yet: each result and, if it is compared, the content.
        self._uncompared: deque[tuple[bytes, bytes | None]] = deque()

    def apply(self, command: bytes) -> bytes:
        result = call_checked(
            self._name, "apply", self.machine.apply, command[self._command_offset :]
        )
        self._uncompared.append((result, self.snapshot() if self._compares_contents else None))
        return result + b"!" if self.returns_wrong_results else result

    def snapshot(self) -> bytes:
        return call_checked(self._name, "snapshot", self.machine.snapshot)

    def restore(self, content: bytes) -> None:
        self._journal.on_restored(self._name)
        restore_checked(self._name, self.machine, content, is_compared=self._compares_contents)

    def compare(
        self, node: ObservedNode, entries: Iterable[Entry], determinism: DeterminismChecker
    ) -> None:
        for entry in entries:
            payload = entry.payload
            commands = commands_in(payload.data) if isinstance(payload, Command) else ()
            for nth, command in enumerate(commands):
                ours, (result, content) = (
                    command[self._command_offset :],
                    self._uncompared.popleft(),
                )
                determinism.check_result(node, entry.id.index, ours, result, content, nth=nth)


class ReferenceUserMachine:
    def __init__(self, parts: SystemUnderTest) -> None:
        self._machine = parts.machine()
        self._command_offset = parts.workload.header_bytes

    def apply(self, command: bytes) -> bytes:
        for one in commands_in(command):
            self._machine.apply(one[self._command_offset :])
        return b""

    def snapshot(self) -> bytes:
        return SNAPSHOT_FORMAT + self._machine.snapshot()


def commands_in(data: bytes) -> Sequence[bytes]:
    # A command is one word; before those of a node stands a ticket.
    return [request[0] for request in requests_in(data) if len(request) == 1]
