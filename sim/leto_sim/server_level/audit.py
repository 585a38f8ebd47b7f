"""The last reads of a run: every node holds the same keys, and none that has expired."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from leto.kv import KeyValueMachine
from leto.resp import Reply, Request
from leto.server import WriteMode
from leto_sim.lincheck.strings import KeyCommand, KeyReply, Verb
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.workers import WOKEN
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import contrast_machines, restored
from leto_sim.server_level.promises import Fate
from leto_sim.server_level.redis_client import Manners, Question, fate_of, words_in
from leto_sim.server_level.requests import Workload, ask_key, expiring_keys, lasting_keys
from leto_sim.world.time import MS

SAME_CONTENT: Final = "state machines agree in the end"
EXPIRED_IS_NIL: Final = "expired keys are nil on every node"
EXPIRED_IS_GONE: Final = "what has expired is gone, however quiet the cluster is"
COUNTED: Final = "a node counts what it holds, as a new one would"

_KEYS: Final = (b"KEYS", b"[^a]*")  # without the lists that audits are writing
_SHARED: Final = ((b"ACL", b"LIST"), (b"CONFIG", b"GET", b"maxmemory", b"notify-keyspace-events"))
_MANNERS: Final = Manners(
    think_us=5 * MS, idle_us=1_000 * MS, leave_chance=0.0, hurry_chance=0.0, follows=False
)
_BRIEF: Final = b"brief"
_DATABASE: Final = 9
_SCRIPT: Final = b"""redis.call('SELECT', ARGV[1])
return redis.call('RPUSH', KEYS[1], 'x') + redis.call('PEXPIRE', KEYS[1], 10)"""
WRITE_BRIEFLY: Final[Request] = (b"EVAL", _SCRIPT, b"1", _BRIEF, b"%d" % _DATABASE)
"""What is to expire while nothing is asked for."""


def check_holdings(machine: ServerMachine) -> None:
    """To be called when it has had time."""
    life = machine.life
    held = life and life.server.status.machine
    if not isinstance(held, KeyValueMachine):
        return
    if held.due_ms_of(_DATABASE, _BRIEF) is not None:
        raise PropertyViolated(EXPIRED_IS_GONE, f"{_BRIEF!r} is there", node=machine.name)
    new = restored(b"".join(held.snapshot()))
    ours, right = [(one.key_count, one.expiring_count, one.memory_bytes) for one in (held, new)]
    if ours != right and not held.has_unfreed:
        what = f"counts keys, expiring keys and bytes {ours}, but {right} after a restore"
        if contrast := contrast_machines(held, new):
            what += f"; it holds {contrast[0]}, but then {contrast[1]}"
        raise PropertyViolated(COUNTED, what, node=machine.name)


class Audit:
    def __init__(
        self, cluster: ServerCluster, machine: ServerMachine, workload: Workload, history: History
    ) -> None:
        self._name = f"audit of {machine.name}"
        self.machine = machine
        self._history = history
        self._forwards = cluster.scenario.writes is WriteMode.FORWARD
        self._unread, self._expiring = [*lasting_keys(workload)], expiring_keys(workload)
        reads = [(b"GET", key) for key in (*self._unread, *self._expiring)]
        self._looks = [*reads, _KEYS, *_SHARED]
        self._has_written = False
        self.answers: dict[tuple[bytes, ...], Reply] = {}  # of its own state machine
        cluster.run_client(self._name, [machine.client_address], self._questions, _MANNERS)

    @property
    def is_done(self) -> bool:
        return len(self.answers) == len(self._looks)

    def compare_with(self, other: "Audit") -> None:
        for words, reply in self.answers.items():
            if reply != other.answers[words]:
                theirs = f"{other.answers[words]!r} on {other.machine.name}"
                what = f"{b' '.join(words)!r} is {reply!r} on {self.machine.name}, {theirs}"
                raise PropertyViolated(SAME_CONTENT, what, node=self.machine.name)

    def _questions(self) -> Sequence[Question]:
        """A write; linearizable reads, for the history; then with READONLY the node's own state machine."""
        if not self._has_written:
            key, pushed = self._name.encode(), list[Reply]()
            pop = Question((b"BLPOP", key, b"0.001"), partial(self._popped, pushed))
            return Question((b"RPUSH", key, b"x"), pushed.append), pop
        if self._unread:
            return [self._read(key) for key in self._unread]
        missing = [words for words in self._looks if words not in self.answers]
        looks = [Question(words, partial(self._heard, words)) for words in missing]
        return [Question((b"READONLY",)), *looks] if looks else ()

    def _popped(self, pushed: Sequence[Reply], reply: Reply) -> None:
        if isinstance(pushed[0], int) and not reply:
            what = f"BLPOP is answered null, behind an RPUSH in its pipeline, in the {self._name}"
            raise PropertyViolated(WOKEN, what, node=self.machine.name)
        self._has_written = isinstance(reply, tuple) or not self._forwards

    def _read(self, key: bytes) -> Question:
        def ended(fate: Fate, _: KeyReply) -> None:
            if fate is Fate.ACKNOWLEDGED:
                self._unread.remove(key)

        return ask_key(self._history, key, KeyCommand(Verb.GET), ended, client=self._name)

    def _heard(self, words: tuple[bytes, ...], reply: Reply) -> None:
        if fate_of(reply) is not Fate.ACKNOWLEDGED:
            return
        if isinstance(reply, tuple):
            reply = tuple(sorted(words_in(reply)))
        living = reply if isinstance(reply, tuple) else words[1:] if reply is not None else ()
        if not set(self._expiring).isdisjoint(living):
            what = f"{b' '.join(words)!r} is still answered {reply!r}"
            raise PropertyViolated(EXPIRED_IS_NIL, what, node=self.machine.name)
        self.answers[words] = reply
