"""A user's state machine in whole servers, under the checkers' eyes."""

from collections import deque
from collections.abc import Iterable, Sequence

from leto.machine import StateMachine
from leto.raft.entries import Command, Entry
from leto.server.program.machine import FORMAT
from leto_sim.checkers.observed import Observed
from leto_sim.checkers.state_machine import Determinism, guarded, restore
from leto_sim.parts import Parts
from leto_sim.server_level.server_log import requests_in
from leto_sim.trace import Journal


class OwnMachine(StateMachine):
    """The machine of one life of a server. A workload's number stands before each command."""

    def __init__(self, name: str, parts: Parts, journal: Journal) -> None:
        self.machine = parts.machine()
        self.is_other = False  # its program comes to other results
        self._name = name
        self._journal = journal
        self._command_at = parts.workload.header_bytes
        self._shows_contents = parts.compares_every_content
        # In entries that were not compared yet: each result and, if it is compared, the content.
        self._performed: deque[tuple[bytes, bytes | None]] = deque()

    def apply(self, command: bytes) -> bytes:
        result = guarded(self._name, "apply", self.machine.apply, command[self._command_at :])
        self._performed.append((result, self.snapshot() if self._shows_contents else None))
        return result + b"!" if self.is_other else result

    def snapshot(self) -> bytes:
        return guarded(self._name, "snapshot", self.machine.snapshot)

    def restore(self, content: bytes) -> None:
        self._journal.restored(self._name)
        restore(self._name, self.machine, content, is_compared=self._shows_contents)

    def compare(self, node: Observed, entries: Iterable[Entry], determinism: Determinism) -> None:
        for entry in entries:
            payload = entry.payload
            commands = commands_in(payload.data) if isinstance(payload, Command) else ()
            for nth, command in enumerate(commands):
                ours, (result, content) = command[self._command_at :], self._performed.popleft()
                determinism.performed(node, entry.id.index, ours, result, content, nth=nth)


class FoldedOwnMachine:
    def __init__(self, parts: Parts) -> None:
        self._machine = parts.machine()
        self._command_at = parts.workload.header_bytes

    def apply(self, command: bytes) -> bytes:
        for one in commands_in(command):
            self._machine.apply(one[self._command_at :])
        return b""

    def snapshot(self) -> bytes:
        return FORMAT + self._machine.snapshot()


def commands_in(data: bytes) -> Sequence[bytes]:
    # A command is one word; before those of a node stands a ticket.
    return [request[0] for request in requests_in(data) if len(request) == 1]
