"""Check that three nodes with little memory survive values whose sizes keep changing.

A client fills the cluster with values of one size, and then of another, from 100 bytes to 300 KB.
One small value in fifty is a session that stays, so the memory around it cannot hold large values.
With eviction, the cluster makes room by itself. Without it, the client deletes its oldest values
after each OOM. Afterwards, all nodes are killed, and must start again and accept writes.

The memory limit is one on the address space (`prlimit --as`), which needs no privileges. With
`--cgroup`, each node gets a cgroup of its own instead, as in a container.
"""

import contextlib
import math
import sys
import time
from collections import Counter, deque
from collections.abc import Generator, Iterator, Sequence
from itertools import count, cycle
from pathlib import Path
from typing import Final

import attrs

from benchmarks.support.client import Client, NotSent, Refused, Unknown, number
from benchmarks.support.cluster import READY_WITHIN_S, Cluster, scratch_directory, three_nodes
from benchmarks.support.processes import Failure, wait_until
from benchmarks.support.report import mebibytes, parser, run, table

_VALUE_SIZES: Final = (400, 20_000, 100, 300_000, 2_000, 60_000, 700, 8_000)
_KEY_OVERHEAD_BYTES: Final = 150
_BATCH_BYTES: Final = 500_000
_BATCH_KEYS_MAX: Final = 900
_VALUES_PER_SESSION: Final = 50
_SESSION_BYTES_MAX: Final = 2_000
_SESSIONS_MAX: Final = 20_000
_DELETED_BATCHES: Final = 10  # after each OOM

# Moves itself into the cgroup named after the node (`-id NAME`), and then becomes that node.
_ENTER_CGROUP: Final = """
for word; do [ "$last" = -id ] && name=$word; last=$word; done
echo $$ > "$0/$name/cgroup.procs" && exec "$@"
"""


@attrs.frozen(kw_only=True)
class Phase:
    """The state of the leader after it has been filled with values of one size."""

    value_bytes: int
    seconds: float
    data_bytes: int
    limit_bytes: int
    resident_bytes: int  # of the largest node
    errors: dict[str, int]


@attrs.frozen(kw_only=True)
class Soak:
    """The result of one run for each eviction policy."""

    phases: dict[str, list[Phase]]
    violations: Sequence[str]

    def lines(self) -> Sequence[str]:
        """Format a row for each phase."""
        rows = [
            [
                policy,
                f"{phase.value_bytes:,}",
                f"{phase.seconds:.0f}",
                *map(mebibytes, (phase.data_bytes, phase.limit_bytes, phase.resident_bytes)),
                " ".join(f"{code}={number}" for code, number in phase.errors.items()),
            ]
            for policy, phases in self.phases.items()
            for phase in phases
        ]
        return table(["", "value", "seconds", "data", "maxmemory", "resident", "errors"], rows)


class _Filler:
    """A client that writes batches of new keys, at no more than `bytes_per_s`."""

    def __init__(self, cluster: Cluster, bytes_per_s: float, *, evicts: bool) -> None:
        self._cluster = cluster
        self._bytes_per_s = bytes_per_s
        self._evicts = evicts
        self._key_numbers = count()
        self._batches = deque[range]()  # the key numbers, oldest first

    def fill(self, value_bytes: int, total_bytes: int, deadline_s: float) -> Phase:
        """Write about `total_bytes` in values of this size, unless the deadline comes first."""
        started_s, errors = time.monotonic(), Counter[str]()
        key_count = min(_BATCH_KEYS_MAX, max(1, _BATCH_BYTES // value_bytes))
        for written_bytes in range(0, total_bytes, key_count * (value_bytes + _KEY_OVERHEAD_BYTES)):
            if time.monotonic() > deadline_s:
                break
            time.sleep(max(0.0, started_s + written_bytes / self._bytes_per_s - time.monotonic()))
            try:
                self._write(key_count, "v" * value_bytes)
            except (NotSent, Refused, Unknown) as error:
                errors[type(error).__name__] += 1
                self._make_room()
        with self._cluster.leader.client() as client:
            memory = client.information("memory")
        return Phase(
            value_bytes=value_bytes,
            seconds=time.monotonic() - started_s,
            data_bytes=number(memory["used_memory_dataset"]),
            limit_bytes=number(memory["maxmemory"]),
            resident_bytes=max(node.program.memory_bytes() for node in self._cluster.nodes),
            errors=dict(errors),
        )

    def _write(self, key_count: int, value: str) -> None:
        numbers = [next(self._key_numbers) for _ in range(key_count)]
        self._batches.append(range(numbers[0], numbers[-1] + 1))
        keys = [_key(each, len(value)) for each in numbers]
        with self._client() as client:
            client.call("MSET", *[word for key in keys for word in (key, value)])

    def _make_room(self) -> None:
        """Delete the oldest values, unless the cluster evicts them."""
        for node in self._cluster.nodes:
            node.program.check_alive()
        with contextlib.suppress(NotSent, Refused, Unknown), self._client() as client:
            for _ in range(0 if self._evicts else min(_DELETED_BATCHES, len(self._batches))):
                client.call("DEL", *[f"cache:{each}" for each in self._batches[0]])
                self._batches.popleft()

    def _client(self) -> Client:
        return self._cluster.nodes[0].client()


def _key(key_number: int, value_bytes: int) -> str:
    session_number, rest = divmod(key_number, _VALUES_PER_SESSION)
    is_session = not rest and value_bytes <= _SESSION_BYTES_MAX
    return f"session:{session_number % _SESSIONS_MAX}" if is_session else f"cache:{key_number}"


@contextlib.contextmanager
def _memory_limit(memory_mb: int, cgroup: Path | None) -> Generator[list[str]]:
    """Yield the command that starts a node under the limit."""
    if cgroup is None:
        # Each thread would otherwise reserve 64 MB of address space that it never uses.
        yield ["env", "MALLOC_ARENA_MAX=1", "prlimit", f"--as={memory_mb << 20}"]
        return
    with contextlib.ExitStack() as created:
        try:
            for child in (cgroup / name for name in ("id1", "id2", "id3")):
                child.mkdir()
                created.callback(child.rmdir)
                is_version_2 = (child / "memory.max").exists()
                limit_file = child / ("memory.max" if is_version_2 else "memory.limit_in_bytes")
                limit_file.write_text(str(memory_mb << 20))
        except OSError as error:
            raise Failure(f"cannot create cgroups with a memory limit: {error}") from error
        yield ["sh", "-c", _ENTER_CGROUP, str(cgroup)]


def _soak(
    cluster: Cluster, policy: str, seconds: float, memory_mb: int, rate_mb: float
) -> Iterator[Phase]:
    """Fill the cluster again and again, and then check that it restarts and accepts writes."""
    with cluster.leader.client() as client:
        settings = ("maxmemory-eviction-keys", "cache:*", "maxmemory-policy", policy)
        client.call("CONFIG", "SET", *settings)
    filler = _Filler(cluster, rate_mb * (1 << 20), evicts=policy != "noeviction")
    deadline_s = time.monotonic() + seconds
    for value_bytes in cycle(_VALUE_SIZES):
        if time.monotonic() > deadline_s:
            break
        yield filler.fill(value_bytes, (memory_mb << 20) * 2 // 3, deadline_s)
    for node in cluster.nodes:
        node.program.check_alive()
    cluster.kill()
    cluster.start()
    cluster.leader.execute("FLUSHALL")
    wait_until(
        "a write after the restart",
        lambda: all(node.execute("SET", "a", "b") for node in cluster.nodes),
        timeout_s=READY_WITHIN_S,
    )


def measure(
    parent: Path | None,
    policies: Sequence[str],
    seconds: float,
    memory_mb: int,
    cgroup: Path | None,
    *,
    rate_mb: float = math.inf,
) -> Soak:
    """Run the load for `seconds` on a new cluster for each policy."""
    phases: dict[str, list[Phase]] = {policy: [] for policy in policies}
    violations: list[str] = []
    for policy in policies:
        with (
            scratch_directory(parent) as scratch,
            _memory_limit(memory_mb, cgroup) as launcher,
            three_nodes(scratch, "-writes", "forward", launcher=launcher) as cluster,
        ):
            try:
                phases[policy] += _soak(cluster, policy, seconds, memory_mb, rate_mb)
            except Failure as failure:
                violations.append(f"{policy}: {failure}")
    return Soak(phases=phases, violations=violations)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    policies = ("allkeys-lru", "noeviction")
    flags = parser(__doc__)
    flags.add_argument("--minutes", type=float, default=10.0, help="for each policy (default: 10)")
    flags.add_argument("--memory-mb", type=int, default=512, help="of each node (default: 512)")
    flags.add_argument(
        "--rate-mb", type=float, default=math.inf, help="to write per second (default: no limit)"
    )
    flags.add_argument("--policy", choices=policies, help="run only with this maxmemory-policy")
    flags.add_argument(
        "--cgroup",
        type=Path,
        metavar="PATH",
        help="an empty cgroup with the memory controller, in which you may create others",
    )
    given = flags.parse_args(arguments)
    chosen, seconds = [given.policy] if given.policy else policies, 60 * given.minutes
    return run(
        lambda: measure(
            given.directory, chosen, seconds, given.memory_mb, given.cgroup, rate_mb=given.rate_mb
        ),
        as_json=given.json,
        within_s=int(2 * seconds + 900),
    )


if __name__ == "__main__":
    sys.exit(main())
