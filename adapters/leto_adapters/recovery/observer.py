"""The collection of all that the nodes, their directories and the sources show."""

import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from leto_adapters.cluster_client.connection import Unresolved
from leto_adapters.recovery import swap
from leto_adapters.recovery.directories import DirectoryReader, is_locked, read_owner_name
from leto_adapters.recovery.manual_steps import find_pending
from leto_adapters.recovery.nodes import Network, find_running_nodes
from leto_adapters.recovery.observations import COPY_PREFIX, NodeState, Observations, Shard
from leto_adapters.recovery.plan import Start, Step, Stop
from leto_adapters.recovery.sources import SourceReader


@attrs.define(kw_only=True)
class Observer:
    """The collector of observations.

    Attributes:
        network: The connections to the nodes.
        addresses: The client addresses at which to start looking for nodes.
        own_addresses: Those of them that lead to this host's node, if its settings show that.
        local_directories: The data directories of this host's nodes, by name.
        paths: The archives, backups and data directories that may only be read.
        scratch: The directory for copies of other hosts' files.
    """

    network: Network
    addresses: Sequence[str]
    own_addresses: frozenset[str] = frozenset()
    local_directories: Mapping[str, Path] = attrs.field(factory=dict[str, Path])
    paths: SourceReader
    scratch: Path = Path()
    _reader: DirectoryReader = attrs.field(factory=DirectoryReader, init=False)

    def observe(self, remembered: tuple[Shard, ...]) -> Observations:
        """Ask all nodes, and read the directories."""
        known_nodes = [node for shard in remembered for node in shard.nodes]
        running, silent = find_running_nodes(self.network, self.addresses, known_nodes)
        reported = {node.name: node.directory for node in known_nodes if node.directory}
        reported |= {node.name: node.directory for node in running if node.directory}
        # All hosts may use the same path, so only the log in it shows whose directory it is.
        local_directories = {
            name: Path(path)
            for name, path in reported.items()
            if read_owner_name(Path(path)) == name
        } | dict(self.local_directories)
        paths = [*local_directories.values(), *self.paths.directories]
        interrupted = [path for path in dict.fromkeys(paths) if swap.is_interrupted(path)]
        stored = self._reader.read(() if interrupted else paths)
        return Observations(
            running=running,
            stored=stored,
            silent={address: str(error) for address, error in silent.items()},
            unresolved=tuple([at for at, error in silent.items() if isinstance(error, Unresolved)]),
            own_addresses=self.own_addresses,
            files=self._reader,
            sources=self.paths.sources,
            explicit_ids=self.paths.explicit_ids,
            unix_ms=time.time_ns() // 1_000_000,
            local_directories={name: str(path) for name, path in local_directories.items()},
            locked_names=frozenset(
                {name for name, path in local_directories.items() if is_locked(path)}
            ),
            interrupted_directories=tuple(map(str, interrupted)),
            scratch=str(self.scratch),
            existing_copies=frozenset(map(str, self.scratch.glob(f"{COPY_PREFIX}*"))),
            remembered=remembered,
        )

    def find_pending(self, steps: Sequence[Step], shards: Sequence[Shard]) -> list[Stop | Start]:
        """Return the manual steps for which to keep waiting; none after a TLS or login error.

        Unlike `observe`, this never locks the directory of a node that is about to start.
        """
        known_nodes = [node for shard in shards for node in shard.nodes]
        running, _ = find_running_nodes(self.network, self.addresses, known_nodes)
        is_denied = any(node.state is NodeState.DENIED for node in running)
        return [] if is_denied else find_pending(steps, running)
