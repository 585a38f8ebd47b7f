"""Programs that call the commands of a replicated object, each at the node in its own process.

Some commands are faulty, as those of users are. The object must hold each call that was
acknowledged, once, and no call that failed. Each program also waits for changes, as `until()` does.
"""

from collections import Counter
from functools import partial
from random import Random
from typing import ClassVar, Final, cast

from leto.replicated import Machine, ReadOnly, command, decode_response
from leto.replicated.converters import CURRENT_LEVEL
from leto.server.program import NodeStopped, NotDone
from leto.server.program.calls import CallSubmitter
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.world import ClockTicked, Stop
from leto.steps import run_to_end
from leto_sim.checkers.observed_node import node_violation
from leto_sim.result import PropertyViolated
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.key_comparison import client_requests_in
from leto_sim.server_level.observer import ServerIncarnation
from leto_sim.server_level.program_clients import outcome_of_result
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.server_level.server_log import stamp_of
from leto_sim.world.time import MS

CALLED_ONCE: Final = "an object holds each acknowledged call once, and no call that failed"
WATCHERS_NOTIFIED: Final = "a program that waits learns of each change, and of its node's end"

_COMMANDS: Final = ("add", "add", "add", "add_and_raise", "add_outside")
_NAMED_CALL_SHARE: Final = 0.3  # the share of calls that have a name
_THINK_US: Final = 40 * MS  # at most


def new_object() -> ReplicatedMachine:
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

    return ReplicatedMachine(Ledger())


class ReferenceObject:
    """The object, as the entries of the log make it."""

    def __init__(self) -> None:
        self._shared = new_object()

    def apply(self, command: bytes) -> bytes:
        self._shared.advance_time(stamp_of(command))
        for request in client_requests_in(command):
            run_to_end(self._shared.begin(request, stamp_of(command)))
        return b""

    def snapshot(self) -> bytes:
        return b"".join(self._shared.snapshot(1 << 20))


class Callers:
    """The programs of all nodes."""

    def __init__(self, cluster: ServerCluster, rng: Random) -> None:
        self.is_over = False
        self.result_count = 0  # that have come out of the log
        self._cluster = cluster
        self._rng = rng
        self._calls: dict[ServerIncarnation, CallSubmitter] = {}
        self._outcomes: dict[
            str, tuple[RequestOutcome, str]
        ] = {}  # by token, with what the caller was told
        self._open: dict[str, ServerIncarnation] = {}  # by token
        self._watching: dict[
            str, tuple[ServerIncarnation, int]
        ] = {}  # by node: and the calls seen there
        self._restart, cluster.on_stop = cluster.on_stop, self._on_stop
        self._make_call()

    @property
    def is_idle(self) -> bool:
        return all(
            self._cluster.machine_of(life).incarnation is not life for life in self._open.values()
        )

    def _make_call(self) -> None:
        rng, hosts = self._rng, [one for one in self._cluster.machines if one.is_active]
        if not self.is_over:
            self._cluster.scheduler.after(rng.randrange(_THINK_US), self._make_call)
        host = rng.choice(hosts) if hosts and not self.is_over else None
        if host is None or host.process is None or (life := host.incarnation) is None:
            return
        shared = cast("ReplicatedMachine", life.server.status.machine)
        if life not in self._calls:
            self._watch(life)
        calls = self._calls.setdefault(life, CallSubmitter(life.server.program, shared))
        name = rng.choice(_COMMANDS) if shared.command_level >= CURRENT_LEVEL else "add"
        token = f"{name} {len(self._outcomes)} at {life.name}"
        call, told = shared.commands.build_call(name, (token,), {}), partial(self._on_result, token)
        self._outcomes[token], self._open[token] = (RequestOutcome.UNKNOWN, "nothing"), life
        if rng.random() < _NAMED_CALL_SHARE:
            calls.call_by_name(token, call, told)
        else:
            calls.call(call, told)
        host.process.deliver(ClockTicked())  # the program's turn

    def _on_result(self, token: str, answer: bytes | NotDone) -> None:
        del self._open[token]
        self._outcomes[token] = outcome_of_result(answer), repr(answer)
        if isinstance(answer, bytes):
            self.result_count += 1
            try:
                decode_response(answer)
            except (ValueError, ReadOnly):
                self._outcomes[token] = RequestOutcome.REJECTED, repr(answer)

    def _watch(self, life: ServerIncarnation) -> None:
        self._watching[life.name] = life, len(_tokens_at(life))
        try:
            life.server.program.watchers.add(partial(self._watch, life))
        except NodeStopped:
            del self._watching[life.name]

    def _on_stop(self, machine: ServerMachine, stop: Stop) -> None:
        if watching := self._watching.get(machine.name):
            watching[0].server.program.watchers.on_node_stopped(stop.message)
        if machine.name in self._watching:
            what = f"{machine.name} has stopped, and its program still waits for a change"
            raise PropertyViolated(WATCHERS_NOTIFIED, what, node=machine.name)
        self._restart(machine, stop)

    def check(self, life: ServerIncarnation) -> None:
        held = Counter(_tokens_at(life))
        for token, (fate, told) in self._outcomes.items():
            if (
                not (fate is RequestOutcome.ACKNOWLEDGED)
                <= held[token]
                <= (fate is not RequestOutcome.REJECTED)
            ):
                what = f"{life.name} holds the call {token!r} {held[token]} times"
                raise PropertyViolated(CALLED_ONCE, f"{what}; its caller was told {told}")
        watched, seen = self._watching.get(life.name, (None, 0))
        if watched is life and seen != held.total():
            raise node_violation(
                WATCHERS_NOTIFIED, life, f"holds {held.total()} calls; its program has seen {seen}"
            )


def _tokens_at(life: ServerIncarnation) -> list[str]:
    ledger = cast("ReplicatedMachine", life.server.status.machine).machine
    return [*vars(ledger)["tokens"], *vars(type(ledger))["outside"]]
