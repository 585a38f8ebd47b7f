"""Counts how often clients have read existing and missing keys: `keyspace_hits` and `keyspace_misses` in INFO."""

from collections.abc import Callable, Sequence

from leto.control_commands import DATABASE
from leto.kv import AS_USER, KeyValueMachine, Kind, find_command, unwrap_envelope
from leto.raft.types import Micros
from leto.resp import Request
from leto.server.clients.command_stats import CommandStats
from leto.server.host.background import BackgroundJobs
from leto.steps import ELEMENTS_AT_ONCE, Steps, iter_chunks, run_steps


class KeyspaceStats(CommandStats):
    """The figures of a node that has keys.

    Args:
        machine: tells which keys exist.
        background: counts the keys of very long reads.
        clock: see `CommandStats`.
    """

    def __init__(
        self,
        machine: KeyValueMachine,
        background: BackgroundJobs,
        clock: Callable[[], Micros] | None,
    ) -> None:
        super().__init__(clock)
        self._machine = machine
        self._background = background

    def count_keyspace_hits(self, requests: list[Request]) -> None:
        for request in requests:
            number = int(request[1]) if request[0] == DATABASE else 0
            inner = unwrap_envelope(request)
            command = find_command(inner[0])
            if command is None or command.kind is not Kind.READ or request[0] == AS_USER:
                continue
            keys = command.keys_of(inner)
            if len(keys) > ELEMENTS_AT_ONCE:
                self._background.add(self._count_hits(number, keys))
            else:
                run_steps(self._count_hits(number, keys))

    def _count_hits(self, number: int, keys: Sequence[bytes]) -> Steps[None]:
        keyspace = self._machine.keyspace(number)
        for piece in iter_chunks(keys):
            found = sum([keyspace.get(key) is not None for key in piece])
            self.hits += found
            self.misses += len(piece) - found
            yield
