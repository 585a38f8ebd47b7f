"""INFO's `keyspace_hits` and `keyspace_misses`: counts of reads of existing and missing keys."""

from collections.abc import Callable, Sequence

from leto.control_commands import DATABASE
from leto.kv import AS_USER, KeyValueMachine, Kind, find_command, unwrap_envelope
from leto.raft.types import Micros
from leto.resp import Request
from leto.server.clients.command_stats import CommandStats
from leto.server.host.background import BackgroundJobs
from leto.steps import ELEMENTS_AT_ONCE, Steps, iter_chunks, run_steps


class KeyspaceStats(CommandStats):
    """The command statistics of a key-value node, which also count keyspace hits and misses.

    Args:
        machine: The state machine in which keys are looked up.
        background: Runs the counting for reads with very many keys.
        clock: See `CommandStats`.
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
        """Count a hit or a miss for each key of these read requests.

        Scripts that carry a user envelope (`AS_USER`) are skipped. A read of very many keys is
        counted in the background.
        """
        for request in requests:
            db_index = int(request[1]) if request[0] == DATABASE else 0
            inner_request = unwrap_envelope(request)
            command = find_command(inner_request[0])
            if command is None or command.kind is not Kind.READ or request[0] == AS_USER:
                continue
            keys = command.keys_of(inner_request)
            if len(keys) > ELEMENTS_AT_ONCE:
                self._background.add(self._count_hits(db_index, keys))
            else:
                run_steps(self._count_hits(db_index, keys))

    def _count_hits(self, db_index: int, keys: Sequence[bytes]) -> Steps[None]:
        """Look up the keys in a database, one chunk per step, and count the hits and misses."""
        keyspace = self._machine.keyspace(db_index)
        for chunk in iter_chunks(keys):
            hit_count = sum([keyspace.get(key) is not None for key in chunk])
            self.hits += hit_count
            self.misses += len(chunk) - hit_count
            yield
