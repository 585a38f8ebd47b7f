"""The final reads of a run, which check that all nodes have the same keys and no expired ones."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from leto.kv import KeyValueMachine
from leto.resp import Reply, Request
from leto.server import WriteMode
from leto_sim.lincheck.strings import KeyCommand, KeyReply, Verb
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import format_machine_diff, restore_machine
from leto_sim.server_level.redis_client import (
    ClientBehaviour,
    ClientRequest,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import IN_CLIENT_ORDER, RequestOutcome
from leto_sim.server_level.workloads import (
    Workload,
    expiring_keys,
    persistent_keys,
    recorded_key_request,
)
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS

SAME_CONTENT: Final = "state machines agree in the end"
EXPIRED_IS_NIL: Final = "expired keys are nil on every node"
EXPIRED_IS_GONE: Final = "expired keys are deleted even in an idle cluster"
COUNTERS_ACCURATE: Final = "key counts and memory use are the same after a restore"

_LIST_KEYS_REQUEST: Final = (
    b"KEYS",
    b"[^a]*",
)  # excludes the "audit of ..." lists that `FinalReader` writes
_SHARED_SETTINGS_READS: Final = (
    (b"ACL", b"LIST"),
    (b"CONFIG", b"GET", b"maxmemory", b"notify-keyspace-events"),
)
_BEHAVIOUR: Final = ClientBehaviour(
    think_us=5 * MS, idle_us=1_000 * MS, leave_chance=0.0, hurry_chance=0.0, follows=False
)
_SHORT_LIVED_KEY: Final = b"brief"
_DATABASE: Final = 9
_SCRIPT: Final = b"""redis.call('SELECT', ARGV[1])
return redis.call('RPUSH', KEYS[1], 'x') + redis.call('PEXPIRE', KEYS[1], 10)"""
WRITE_SHORT_LIVED_KEY: Final[Request] = (
    b"EVAL",
    _SCRIPT,
    b"1",
    _SHORT_LIVED_KEY,
    b"%d" % _DATABASE,
)
"""A write of a key that must expire while the cluster is idle."""


def check_expiry_and_counters(machine: ServerMachine) -> None:
    """Check that the short-lived key is gone, and that the node's key counters are accurate.

    The counters must equal those of a restored snapshot. Call this after the key's TTL has passed.
    """
    incarnation = machine.incarnation
    store = incarnation and incarnation.server.status.machine
    if not isinstance(store, KeyValueMachine):
        return
    if store.key_expires_at_ms(_DATABASE, _SHORT_LIVED_KEY) is not None:
        raise PropertyViolated(
            EXPIRED_IS_GONE,
            f"the expired key {_SHORT_LIVED_KEY!r} is still stored",
            node=machine.name,
        )
    restored = restore_machine(b"".join(store.snapshot()))
    actual, expected = [
        (counted.key_count, counted.expiring_count, counted.memory_bytes)
        for counted in (store, restored)
    ]
    if actual != expected and not store.has_unfreed_values:
        message = f"the counts of (keys, expiring keys, bytes) are {actual}, but {expected} after a restore"
        if diff := format_machine_diff(store, restored):
            message += f"; the data is {diff[0]} before and {diff[1]} after"
        raise PropertyViolated(COUNTERS_ACCURATE, message, node=machine.name)


class FinalReader:
    """A client that reads all keys and shared settings from one node at the end of a run."""

    def __init__(
        self, cluster: ServerCluster, machine: ServerMachine, workload: Workload, history: History
    ) -> None:
        """Start a client that connects only to `machine`, and records its reads in `history`.

        It first makes a write, then reads `_unread_keys` linearizably, and finally sends
        `_local_reads` in READONLY mode, to compare this node's data with the others'.
        """
        self._name = f"audit of {machine.name}"
        self.machine = machine
        self._history = history
        self._forwards_writes = cluster.scenario.writes is WriteMode.FORWARD
        self._unread_keys, self._expiring_keys = (
            [*persistent_keys(workload)],
            expiring_keys(workload),
        )
        reads = [(b"GET", key) for key in (*self._unread_keys, *self._expiring_keys)]
        self._local_reads = [*reads, _LIST_KEYS_REQUEST, *_SHARED_SETTINGS_READS]
        self._has_written = False
        self.replies: dict[tuple[bytes, ...], Reply] = {}  # from the node's local state machine
        cluster.run_client(self._name, [machine.client_address], self._next_requests, _BEHAVIOUR)

    @property
    def is_done(self) -> bool:
        """True once every local read has a reply."""
        return len(self.replies) == len(self._local_reads)

    def compare_with(self, other_reader: "FinalReader") -> None:
        """Check that this node's local reads equal those of another node."""
        for args, reply in self.replies.items():
            if reply != other_reader.replies[args]:
                other_text = f"{other_reader.replies[args]!r} on {other_reader.machine.name}"
                message = f"{b' '.join(args)!r} returns {reply!r} on {self.machine.name}, but {other_text}"
                raise PropertyViolated(SAME_CONTENT, message, node=self.machine.name)

    def _next_requests(self) -> Sequence[ClientRequest]:
        """Return the next stage: a write, linearizable reads for the history, or local reads."""
        if not self._has_written:
            key, push_replies = self._name.encode(), list[Reply]()
            pop = ClientRequest(
                (b"BLPOP", key, b"0.001"), partial(self._on_pop_reply, push_replies)
            )
            return ClientRequest((b"RPUSH", key, b"x"), push_replies.append), pop
        if self._unread_keys:
            return [self._read(key) for key in self._unread_keys]
        missing = [args for args in self._local_reads if args not in self.replies]
        local_reads = [
            ClientRequest(args, partial(self._on_local_read_reply, args)) for args in missing
        ]
        return [ClientRequest((b"READONLY",)), *local_reads] if local_reads else ()

    def _on_pop_reply(self, push_replies: Sequence[Reply], reply: Reply) -> None:
        """Check that BLPOP saw the RPUSH before it in the same pipeline.

        Then mark the write stage as done, unless the node forwards writes and the pop did not
        succeed, in which case both commands are sent again.
        """
        if isinstance(push_replies[0], int) and not reply:
            message = f"BLPOP returns null although an RPUSH precedes it in the pipeline, in the {self._name}"
            raise PropertyViolated(IN_CLIENT_ORDER, message, node=self.machine.name)
        self._has_written = isinstance(reply, tuple) or not self._forwards_writes

    def _read(self, key: bytes) -> ClientRequest:
        """Return a linearizable GET that is recorded in the history."""

        def on_outcome(outcome: RequestOutcome, _: KeyReply) -> None:
            """Mark the key as read, if the GET was answered."""
            if outcome is RequestOutcome.ACKNOWLEDGED:
                self._unread_keys.remove(key)

        return recorded_key_request(
            self._history, key, KeyCommand(Verb.GET), on_outcome, client=self._name
        )

    def _on_local_read_reply(self, args: tuple[bytes, ...], reply: Reply) -> None:
        """Check that a local read shows no expired key, and store its reply for comparison."""
        if request_outcome_of(reply) is not RequestOutcome.ACKNOWLEDGED:
            return
        if isinstance(reply, tuple):
            reply = tuple(sorted(strings_in(reply)))
        existing_keys = reply if isinstance(reply, tuple) else args[1:] if reply is not None else ()
        if not set(self._expiring_keys).isdisjoint(existing_keys):
            message = f"{b' '.join(args)!r} still returns {reply!r} after the keys have expired"
            raise PropertyViolated(EXPIRED_IS_NIL, message, node=self.machine.name)
        self.replies[args] = reply
