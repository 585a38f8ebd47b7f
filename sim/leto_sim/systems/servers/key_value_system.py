"""A cluster of key-value servers, and the final checks of their data."""

from collections.abc import Sequence
from functools import cached_property
from typing import Any, Final, get_args

from leto.kv import KeyValueMachine
from leto.raft.types import Index
from leto.resp import Reply, Request, Simple
from leto_sim import faults
from leto_sim.runs.cluster_system import SAME_CONTENT
from leto_sim.systems.servers.checks.history import History
from leto_sim.systems.servers.checks.key_comparison import (
    format_key,
    format_machine_diff,
    restore_machine,
)
from leto_sim.systems.servers.clients.redis_client import (
    ClientBehaviour,
    strings_in,
)
from leto_sim.systems.servers.nemesis import CORRUPTED_KEY
from leto_sim.systems.servers.observer import ServerIncarnation
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.sharding.ownership import Shard
from leto_sim.systems.servers.system import ServerSystem
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND

COUNTERS_ACCURATE: Final = "key counts and memory use are the same after a restore"
_PROGRESS_KEY: Final = b"progress"
_PROGRESS_BEHAVIOUR: Final = ClientBehaviour(think_us=50 * MS, avoids_rejecting_node=True)
_POLL_INTERVAL_US: Final = SECOND // 4
_SHARED_SETTINGS_READS: Final = (
    (b"ACL", b"LIST"),
    (b"CONFIG", b"GET", b"maxmemory", b"notify-keyspace-events"),
)
_DELAYING_FAULTS: Final = frozenset(kind.__name__ for kind in get_args(faults.DelayingFault))


class KeyValueSystem(ServerSystem):
    """Servers with Leto's key-value store.

    Attributes:
        key_history: The operations on string keys that are checked for linearizability.
        may_limit_memory: Whether some client may have set `maxmemory`.
    """

    def __init__(self, scenario: ServerScenario, *args: Any, **options: Any) -> None:  # noqa: ANN401
        """Create and start the servers. The arguments are those of `ServerSystem`."""
        super().__init__(scenario, *args, **options)
        self.key_history = History(self.cluster.reply_checker, lambda: self.scheduler.now)
        self.may_limit_memory = False
        self.server_operator.on_forced = self._on_forced_recovery

    def _on_forced_recovery(self, last_kept_index: Index) -> None:
        self.key_history.on_forced_recovery(last_kept_index)
        for group in self.clients:
            group.on_forced_recovery(last_kept_index)

    @property
    def shards(self) -> Sequence[Shard]:
        """The shards of the cluster, in the order of their creation."""
        return self._only_shard

    @cached_property
    def _only_shard(self) -> Sequence[Shard]:
        return [Shard("the only shard", self.checkers)]

    @property
    def has_delayed_messages(self) -> bool:
        """True if a fault may have held up messages between running servers."""
        has_unknown_faults = self.has_healed_quorum_first or bool(self.under_test.faults)
        return has_unknown_faults or not _DELAYING_FAULTS.isdisjoint(self.journal.fault_counts)

    # --- The ending ---

    def await_progress(self) -> None:
        """Run until a write succeeds. A memory limit rejects SET, but not DEL.

        The client picks a random address, so the healed nodes are listed several times; the others
        take seconds to reject a write. So does a healed node that cannot reach an unhealed leader.
        """
        write = (b"DEL", _PROGRESS_KEY) if self.may_limit_memory else (b"SET", _PROGRESS_KEY, b"")
        healed_addresses = [
            machine.client_address
            for machine in self.cluster.machines
            if machine.name in self._healed_quorum
        ]
        addresses = [*self.cluster.addresses, *healed_addresses * len(self.node_names)]
        self.execute(write, addresses, _PROGRESS_BEHAVIOUR)

    def _lift_limits(self) -> None:
        """Remove any memory limit, through every node so that no shard keeps it."""
        if self.may_limit_memory:
            self.run_until(
                lambda: self.operator.has_no_pending_change, "the operator's command gets no reply"
            )
            machines = self.cluster.machines
            for addresses in (
                [[machine.client_address] for machine in machines] if self.shards[1:] else [[]]
            ):
                self.execute((b"CONFIG", b"SET", b"maxmemory", b"0"), addresses)

    def check_contents(self) -> None:
        """Check that each node's data is that of the reference state machine at its index."""
        if self.checkers.safety.may_differ:
            self._await_repair_of_corrupted_key()
        for machine in self.cluster.machines:
            _, node = machine.process_and_incarnation
            store = store_of(node)
            content = b"".join(store.snapshot())
            safety = node.connection_checker.checkers.safety
            safety.check_content(node, node.status.last_applied, content)
            _check_counters(machine.name, store, restore_machine(content))

    def _await_repair_of_corrupted_key(self) -> None:
        """Let the nodes compare their data, and wait until they agree on `CORRUPTED_KEY`."""

        def is_repaired() -> bool:
            self.run_for(_POLL_INTERVAL_US)
            values = self._execute_everywhere((b"HGET", CORRUPTED_KEY, b"field"))
            committed = self.checkers.configurations.last_committed()
            assert committed is not None, "the cluster has formed"
            votes = [values.get(member.name) for member in committed.members if member.is_voter]
            # A snapshot may have spread the wrong value. In a tie of voters, no node is repaired.
            return len(set(values.values())) == 1 or 2 * votes.count(b"wrong") == len(votes)

        def repeat_if_equal(reply: Reply) -> None:
            # The request may have joined a comparison that began before the corruption.
            if isinstance(reply, Simple) and reply.text.startswith("Equal"):
                self.command((b"RAFT", b"COMPARE"), None, lambda _: None)

        self.command((b"RAFT", b"COMPARE"), None, repeat_if_equal)
        self.run_until(
            is_repaired, f"{format_key(CORRUPTED_KEY)}, which differs on one node, is not repaired"
        )
        self.settle()

    def _check_idle_nodes(self) -> None:
        """Also check that the nodes of a single shard have the same users and settings."""
        for request in () if self.shards[1:] else _SHARED_SETTINGS_READS:
            (name, reply), *others = self._execute_everywhere(request).items()
            for other_name, other_reply in others:
                if sorted(strings_in(reply)) != sorted(strings_in(other_reply)):
                    explanation = f"{b' '.join(request)!r} returns {reply!r} on {name}, but {other_reply!r} on {other_name}"
                    raise PropertyViolated(SAME_CONTENT, explanation, node=other_name)
        super()._check_idle_nodes()

    def _execute_everywhere(self, request: Request) -> dict[str, Reply]:
        """Execute a request at each node, and return the replies by the nodes' names."""
        machines = [*self.cluster.machines]
        return {
            machine.name: self.execute(request, [machine.client_address]) for machine in machines
        }


def store_of(incarnation: ServerIncarnation) -> KeyValueMachine:
    """Return the key-value store of a running server."""
    store = incarnation.server.status.machine
    assert isinstance(store, KeyValueMachine), "these servers run the key-value store"
    return store


def _check_counters(name: str, store: KeyValueMachine, restored: KeyValueMachine) -> None:
    """Check that a node's counts of keys and bytes equal those of its restored snapshot."""
    actual, expected = [
        (counted.key_count, counted.expiring_count, counted.memory_bytes)
        for counted in (store, restored)
    ]
    if actual != expected and not store.has_unfreed_values:
        message = f"the counts of (keys, expiring keys, bytes) are {actual}, but {expected} after a restore"
        if diff := format_machine_diff(store, restored):
            message += f"; the data is {diff[0]} before and {diff[1]} after"
        raise PropertyViolated(COUNTERS_ACCURATE, message, node=name)
