"""Programs that call the commands of a replicated object, each at the node in its own process.

Some commands are faulty, as those of users are. The object must hold each call that was
acknowledged, once, and no call that failed. Each program also waits for changes, as `until()` does.
"""

from collections import Counter
from functools import partial
from random import Random
from typing import ClassVar, Final, cast

from leto.replicated import Machine, ReadOnly, answer_of, command
from leto.replicated.converters import NEWEST
from leto.server.program import NodeStopped, NotDone
from leto.server.program.calls import Calls
from leto.server.program.shared_machine import SharedMachine
from leto.server.world import ClockTicked, Stop
from leto.steps import whole
from leto_sim.checkers.observed import violated
from leto_sim.result import PropertyViolated
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.key_comparison import requests_of
from leto_sim.server_level.observer import ServerLife
from leto_sim.server_level.program_clients import fate_of_answer
from leto_sim.server_level.promises import Fate
from leto_sim.server_level.server_log import stamp_of
from leto_sim.world.time import MS

CALLED_ONCE: Final = "an object holds each acknowledged call once, and no call that failed"
WATCHED: Final = "a program that waits learns of each change, and of its node's end"

_COMMANDS: Final = ("add", "add", "add", "add_and_raise", "add_outside")
_NAMED: Final = 0.3  # the share of calls that have a name
_THINK_US: Final = 40 * MS  # at most


def new_object() -> SharedMachine:
    """The object of one process, of a class that ends with that process."""

    class Ledger(Machine):
        tokens: list[str]
        outside: ClassVar[list[str]] = []  # not a field

        @command
        def add(self, token: str) -> None:
            self.tokens.append(token)

        @command
        def add_and_raise(self, token: str) -> None:
            self.tokens.append(token)
            raise ValueError(token)

        @command
        def add_outside(self, token: str) -> None:
            self.outside.append(token)

    return SharedMachine(Ledger())


class FoldedObject:
    """The object, as the entries of the log make it."""

    def __init__(self) -> None:
        self._shared = new_object()

    def apply(self, command: bytes) -> bytes:
        self._shared.advance_time(stamp_of(command))
        for request in requests_of(command):
            whole(self._shared.begin(request, stamp_of(command)))
        return b""

    def snapshot(self) -> bytes:
        return b"".join(self._shared.snapshot(1 << 20))


class Callers:
    """The programs of all nodes."""

    def __init__(self, cluster: ServerCluster, rng: Random) -> None:
        self.is_over = False
        self.answers = 0  # that have come out of the log
        self._cluster = cluster
        self._rng = rng
        self._calls: dict[ServerLife, Calls] = {}
        self._fates: dict[str, tuple[Fate, str]] = {}  # by token, with what the caller was told
        self._open: dict[str, ServerLife] = {}  # by token
        self._watching: dict[str, tuple[ServerLife, int]] = {}  # by node: and the calls seen there
        self._restart, cluster.on_stop = cluster.on_stop, self._stopped
        self._call()

    @property
    def is_answered(self) -> bool:
        return all(self._cluster.machine_of(life).life is not life for life in self._open.values())

    def _call(self) -> None:
        rng, hosts = self._rng, [one for one in self._cluster.machines if one.takes_part]
        if not self.is_over:
            self._cluster.scheduler.after(rng.randrange(_THINK_US), self._call)
        host = rng.choice(hosts) if hosts and not self.is_over else None
        if host is None or host.process is None or (life := host.life) is None:
            return
        shared = cast("SharedMachine", life.server.status.machine)
        if life not in self._calls:
            self._watch(life)
        calls = self._calls.setdefault(life, Calls(life.server.program, shared))
        name = rng.choice(_COMMANDS) if shared.command_level >= NEWEST else "add"
        token = f"{name} {len(self._fates)} at {life.name}"
        call, told = shared.commands.call(name, (token,), {}), partial(self._told, token)
        self._fates[token], self._open[token] = (Fate.UNKNOWN, "nothing"), life
        if rng.random() < _NAMED:
            calls.call_by_name(token, call, told)
        else:
            calls.call(call, told)
        host.process.tell(ClockTicked())  # the program's turn

    def _told(self, token: str, answer: bytes | NotDone) -> None:
        del self._open[token]
        self._fates[token] = fate_of_answer(answer), repr(answer)
        if isinstance(answer, bytes):
            self.answers += 1
            try:
                answer_of(answer)
            except (ValueError, ReadOnly):
                self._fates[token] = Fate.REFUSED, repr(answer)

    def _watch(self, life: ServerLife) -> None:
        self._watching[life.name] = life, len(_tokens_at(life))
        try:
            life.server.program.watchers.add(partial(self._watch, life))
        except NodeStopped:
            del self._watching[life.name]

    def _stopped(self, machine: ServerMachine, stop: Stop) -> None:
        if watching := self._watching.get(machine.name):
            watching[0].server.program.watchers.end(stop.message)
        if machine.name in self._watching:
            what = f"{machine.name} has stopped, and its program still waits for a change"
            raise PropertyViolated(WATCHED, what, node=machine.name)
        self._restart(machine, stop)

    def judge(self, life: ServerLife) -> None:
        held = Counter(_tokens_at(life))
        for token, (fate, told) in self._fates.items():
            if not (fate is Fate.ACKNOWLEDGED) <= held[token] <= (fate is not Fate.REFUSED):
                what = f"{life.name} holds the call {token!r} {held[token]} times"
                raise PropertyViolated(CALLED_ONCE, f"{what}; its caller was told {told}")
        watched, seen = self._watching.get(life.name, (None, 0))
        if watched is life and seen != held.total():
            raise violated(
                WATCHED, life, f"holds {held.total()} calls; its program has seen {seen}"
            )


def _tokens_at(life: ServerLife) -> list[str]:
    ledger = cast("SharedMachine", life.server.status.machine).machine
    return [*vars(ledger)["tokens"], *vars(type(ledger))["outside"]]
