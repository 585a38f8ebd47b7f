"""The last reads of a run: every node holds the same keys, and none that has expired."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from leto.kv import KeyValueMachine
from leto.resp import Reply, Request
from leto.server import WriteMode
from leto_sim.lincheck.strings import KeyCommand, KeyReply, Verb
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.blocking_workers import BLOCKED_CLIENT_SERVED
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import format_machine_diff, restore_machine
from leto_sim.server_level.redis_client import (
    ClientBehaviour,
    ClientRequest,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.server_level.workloads import (
    Workload,
    expiring_keys,
    persistent_keys,
    recorded_key_request,
)
from leto_sim.world.time import MS

SAME_CONTENT: Final = "state machines agree in the end"
EXPIRED_IS_NIL: Final = "expired keys are nil on every node"
EXPIRED_IS_GONE: Final = "what has expired is gone, however quiet the cluster is"
COUNTERS_ACCURATE: Final = "a node counts what it holds, as a new one would"

_KEYS: Final = (b"KEYS", b"[^a]*")  # without the lists that audits are writing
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
"""What is to expire while nothing is asked for."""


def check_expiry_and_counters(machine: ServerMachine) -> None:
    """To be called when it has had time."""
    life = machine.incarnation
    held = life and life.server.status.machine
    if not isinstance(held, KeyValueMachine):
        return
    if held.key_expires_at_ms(_DATABASE, _SHORT_LIVED_KEY) is not None:
        raise PropertyViolated(EXPIRED_IS_GONE, f"{_SHORT_LIVED_KEY!r} is there", node=machine.name)
    new = restore_machine(b"".join(held.snapshot()))
    ours, right = [(one.key_count, one.expiring_count, one.memory_bytes) for one in (held, new)]
    if ours != right and not held.has_unfreed_values:
        what = f"counts keys, expiring keys and bytes {ours}, but {right} after a restore"
        if contrast := format_machine_diff(held, new):
            what += f"; it holds {contrast[0]}, but then {contrast[1]}"
        raise PropertyViolated(COUNTERS_ACCURATE, what, node=machine.name)


class FinalReader:
    def __init__(
        self, cluster: ServerCluster, machine: ServerMachine, workload: Workload, history: History
    ) -> None:
        self._name = f"audit of {machine.name}"
        self.machine = machine
        self._history = history
        self._forwards = cluster.scenario.writes is WriteMode.FORWARD
        self._unread, self._expiring = [*persistent_keys(workload)], expiring_keys(workload)
        reads = [(b"GET", key) for key in (*self._unread, *self._expiring)]
        self._local_reads = [*reads, _KEYS, *_SHARED_SETTINGS_READS]
        self._has_written = False
        self.replies: dict[tuple[bytes, ...], Reply] = {}  # of its own state machine
        cluster.run_client(self._name, [machine.client_address], self._next_requests, _BEHAVIOUR)

    @property
    def is_done(self) -> bool:
        return len(self.replies) == len(self._local_reads)

    def compare_with(self, other: "FinalReader") -> None:
        for words, reply in self.replies.items():
            if reply != other.replies[words]:
                theirs = f"{other.replies[words]!r} on {other.machine.name}"
                what = f"{b' '.join(words)!r} is {reply!r} on {self.machine.name}, {theirs}"
                raise PropertyViolated(SAME_CONTENT, what, node=self.machine.name)

    def _next_requests(self) -> Sequence[ClientRequest]:
        """A write; linearizable reads, for the history; then with READONLY the node's own state machine."""
        if not self._has_written:
            key, pushed = self._name.encode(), list[Reply]()
            pop = ClientRequest((b"BLPOP", key, b"0.001"), partial(self._on_pop_reply, pushed))
            return ClientRequest((b"RPUSH", key, b"x"), pushed.append), pop
        if self._unread:
            return [self._read(key) for key in self._unread]
        missing = [words for words in self._local_reads if words not in self.replies]
        looks = [
            ClientRequest(words, partial(self._on_local_read_reply, words)) for words in missing
        ]
        return [ClientRequest((b"READONLY",)), *looks] if looks else ()

    def _on_pop_reply(self, pushed: Sequence[Reply], reply: Reply) -> None:
        if isinstance(pushed[0], int) and not reply:
            what = f"BLPOP is answered null, behind an RPUSH in its pipeline, in the {self._name}"
            raise PropertyViolated(BLOCKED_CLIENT_SERVED, what, node=self.machine.name)
        self._has_written = isinstance(reply, tuple) or not self._forwards

    def _read(self, key: bytes) -> ClientRequest:
        def ended(fate: RequestOutcome, _: KeyReply) -> None:
            if fate is RequestOutcome.ACKNOWLEDGED:
                self._unread.remove(key)

        return recorded_key_request(
            self._history, key, KeyCommand(Verb.GET), ended, client=self._name
        )

    def _on_local_read_reply(self, words: tuple[bytes, ...], reply: Reply) -> None:
        if request_outcome_of(reply) is not RequestOutcome.ACKNOWLEDGED:
            return
        if isinstance(reply, tuple):
            reply = tuple(sorted(strings_in(reply)))
        living = reply if isinstance(reply, tuple) else words[1:] if reply is not None else ()
        if not set(self._expiring).isdisjoint(living):
            what = f"{b' '.join(words)!r} is still answered {reply!r}"
            raise PropertyViolated(EXPIRED_IS_NIL, what, node=self.machine.name)
        self.replies[words] = reply
