"""Compare the speed of `leto_sim.lincheck` with detangle's linearizability checker.

There are two kinds of random histories, of the same size as those that are published with
Porcupine:

- *key-value*: 1,712 operations by 50 clients on 10 keys. Half are reads, a quarter puts and a
  quarter appends. Puts and appends return nothing, as in Porcupine's model.
- *register*: 90 operations by 5 clients on one register. A third each are reads, writes and
  compare-and-sets of a few values, and one in ten gets no reply.

Each kind has a linearizable variant, and one in which a read returns an impossible value.
detangle.lin has a budget of steps, and counts as having given up when it exceeds that.
"""

import sys
import time
from collections.abc import Callable, Hashable, Sequence
from heapq import heapify, heappop, heappush
from random import Random
from typing import Final, TypeAlias

import attrs
from detangle import lin

from benchmarks.support.report import middle, parser, run, seconds, table
from leto_sim.lincheck.model import (
    IMPOSSIBLE,
    Impossible,
    Model,
    Operation,
    States,
    Verdict,
)
from leto_sim.lincheck.register import (
    CompareAndSet,
    Read,
    Register,
    RegisterCommand,
    RegisterOperation,
    RegisterResult,
    WriteValue,
)
from leto_sim.lincheck.search import check_history

WITHIN_S: Final = 600
STEPS_MAX: Final = 20_000_000

# --- the key-value model -------------------------------------------------------------------------


@attrs.frozen
class Put:
    """A command that replaces the value."""

    value: str


@attrs.frozen
class Append:
    """A command that appends to the value."""

    value: str


@attrs.frozen
class Get:
    """A command that reads the value."""


StoreCommand: TypeAlias = Put | Append | Get
StoreOperation: TypeAlias = Operation[StoreCommand, str]


class Store(Model[StoreCommand, str]):
    """Porcupine's key-value model, implemented for `leto_sim.lincheck`."""

    def initial(self) -> Hashable:
        """Return the empty string."""
        return ""

    def step(self, state: Hashable, operation: StoreOperation) -> Hashable | Impossible:
        """Return the next state, or `IMPOSSIBLE` if a read returned another value."""
        match operation.command:
            case Put(value):
                return value
            case Append(value):
                return f"{state}{value}"
            case Get():
                return state if state == operation.result else IMPOSSIBLE

    def may_change(self, operation: StoreOperation) -> bool:
        """Return whether the operation is a write."""
        return not isinstance(operation.command, Get)

    def found(self, operation: StoreOperation) -> States:
        """Return the value that a read observed."""
        return (operation.result,) if isinstance(operation.command, Get) else ()

    def found_before(self, operation: StoreOperation, left: States) -> States:
        """Derive the value before an append from the value after it."""
        match operation.command, left:
            case Append(value), (str(text),):
                return (text.removesuffix(value),)
            case _:
                return ()

    def left(self, operation: StoreOperation) -> States:
        """Return the value after a put or a read."""
        match operation.command:
            case Put(value):
                return (value,)
            case Append():
                return ()
            case Get():
                return (operation.result,)

    def may_leave(self, operation: StoreOperation, states: States) -> bool:
        """Return whether the operation can produce one of `states`; an append fixes the suffix."""
        if isinstance(operation.command, Append):
            return any(str(state).endswith(operation.command.value) for state in states)
        return super().may_leave(operation, states)


# --- generating histories ------------------------------------------------------------------------


@attrs.define(eq=False)
class _Pending[CommandT, ResultT]:
    key: Hashable
    command: CommandT
    invoked: float
    result: ResultT | None = None
    returned: float | None = None


type Perform[CommandT, ResultT] = Callable[[Hashable, CommandT], ResultT | None]
"""A function that applies a command to a key atomically."""


def draw_history[CommandT, ResultT](
    rng: Random,
    perform: Perform[CommandT, ResultT],
    draw: Callable[[Random, int], tuple[Hashable, CommandT]],
    *,
    operations: int,
    clients: int,
    unanswered: float = 0.0,
) -> list[Operation[CommandT, ResultT]]:
    """Generate a linearizable history in which each client runs one operation at a time."""
    waiting = [(rng.random() * 10, number, None) for number in range(clients)]
    queue: list[tuple[float, int, _Pending[CommandT, ResultT] | None]] = [*waiting]
    heapify(queue)
    ended: list[_Pending[CommandT, ResultT]] = []
    performed: set[int] = set()
    asked = 0
    while queue:
        now, client, pending = heappop(queue)
        if pending is None:
            if asked < operations:
                key, command = draw(rng, asked)
                asked += 1
                heappush(queue, (now + rng.random() * 10, client, _Pending(key, command, now)))
        elif id(pending) not in performed:
            performed.add(id(pending))
            ended.append(pending)
            pending.result = perform(pending.key, pending.command)
            heappush(queue, (now + rng.random() * 10, client, pending))
        else:
            pending.returned = now if rng.random() >= unanswered else None
            heappush(queue, (now + rng.random(), client, None))
    return _ranked(ended)


def _ranked[CommandT, ResultT](
    ended: Sequence[_Pending[CommandT, ResultT]],
) -> list[Operation[CommandT, ResultT]]:
    """Convert the records to operations, replacing each timestamp with its rank."""
    times = [one.invoked for one in ended] + [one.returned or 0.0 for one in ended]
    places = {moment: place for place, moment in enumerate(sorted(times))}
    return [
        Operation(
            key=one.key,
            command=one.command,
            invoked=places[one.invoked],
            returned=None if one.returned is None else places[one.returned],
            result=None if one.returned is None else one.result,
        )
        for one in sorted(ended, key=lambda one: one.invoked)
    ]


class _StoreObject:
    def __init__(self) -> None:
        self._texts: dict[Hashable, str] = {}

    def perform(self, key: Hashable, command: StoreCommand) -> str | None:
        match command:
            case Put(value):
                self._texts[key] = value
            case Append(value):
                self._texts[key] = self._texts.get(key, "") + value
            case Get():
                return self._texts.get(key, "")
        return None


class _RegisterObject:
    def __init__(self) -> None:
        self._value: int | str | None = None

    def perform(self, key: Hashable, command: RegisterCommand) -> RegisterResult | None:
        del key  # there is only one register
        match command:
            case Read():
                return self._value
            case WriteValue(value):
                self._value = value
                return None
            case CompareAndSet(expected, value):
                if self._value != expected:
                    return False
                self._value = value
                return True


def draw_store_history(seed: int, *, is_good: bool) -> list[StoreOperation]:
    """Generate 1,712 operations by 50 clients on 10 keys, linearizable only if `is_good`."""

    def draw(rng: Random, number: int) -> tuple[Hashable, StoreCommand]:
        text = f"({number})"
        command = rng.choice((Get(), Get(), Put(text), Append(text)))
        return rng.randrange(10), command

    rng = Random(seed)
    history = draw_history(rng, _StoreObject().perform, draw, operations=1712, clients=50)
    return history if is_good else _spoiled(history, rng)


def draw_register_history(seed: int, *, is_good: bool) -> list[RegisterOperation]:
    """Generate 90 operations by 5 clients on one register, linearizable only if `is_good`."""

    def draw(rng: Random, _number: int) -> tuple[Hashable, RegisterCommand]:
        value, other = rng.randrange(5), rng.randrange(5)
        return 0, rng.choice((Read(), WriteValue(value), CompareAndSet(value, other)))

    rng = Random(seed)
    history: list[RegisterOperation] = draw_history(
        rng, _RegisterObject().perform, draw, operations=90, clients=5, unanswered=0.1
    )
    if is_good:
        return history
    late = max(number for number, one in enumerate(history) if _is_finished_read(one))
    history[late] = attrs.evolve(history[late], result=5)  # a value that is never written
    return history


def _is_finished_read(operation: RegisterOperation) -> bool:
    return isinstance(operation.command, Read) and operation.returned is not None


def _spoiled(history: list[StoreOperation], rng: Random) -> list[StoreOperation]:
    """Return a copy of the history in which a late read returns a stale value."""
    reads = [number for number, one in enumerate(history) if isinstance(one.command, Get)]
    late = reads[rng.randrange(len(reads) * 3 // 4, len(reads))]
    others = [
        history[number].result
        for number in reads
        if history[number].key == history[late].key
        and history[number].result != history[late].result
        and history[number].invoked * 2 < history[late].invoked
    ]
    spoiled = list(history)
    spoiled[late] = attrs.evolve(history[late], result=others[-1])
    return spoiled


# --- the other checker ---------------------------------------------------------------------------


class _TextModel(lin.Model):
    """The key-value model, implemented for detangle."""

    def partition(self, operations: Sequence[lin.Operation]) -> list[list[lin.Operation]]:
        """Group the operations by key."""
        parts: dict[Hashable, list[lin.Operation]] = {}
        for operation in operations:
            parts.setdefault(operation.arg[0], []).append(operation)
        return list(parts.values())

    def init(self) -> Hashable:
        """Return the empty string."""
        return ""

    def step(self, state: str, op: lin.Operation) -> tuple[bool, str]:
        """Return whether the operation is legal in this state, and the next state."""
        if op.f == "put":
            return True, op.arg[1]
        if op.f == "append":
            return True, state + op.arg[1]
        return op.output == state, state


def _store_for_detangle(operation: StoreOperation) -> tuple[str, object]:
    match operation.command:
        case Get():
            return "get", (operation.key,)
        case Put(value):
            return "put", (operation.key, value)
        case Append(value):
            return "append", (operation.key, value)


def _register_for_detangle(operation: RegisterOperation) -> tuple[str, object]:
    match operation.command:
        case Read():
            return "read", None
        case WriteValue(value):
            return "write", value
        case CompareAndSet(expected, value):
            return "cas", (expected, value)


def _for_detangle[CommandT, ResultT](
    history: Sequence[Operation[CommandT, ResultT]],
    translate: Callable[[Operation[CommandT, ResultT]], tuple[str, object]],
) -> Sequence[lin.Operation]:
    translated: list[lin.Operation] = []
    for number, operation in enumerate(history):
        name, argument = translate(operation)
        is_open = operation.returned is None
        translated.append(
            lin.Operation(
                index=number,
                process=number,
                f=name,
                arg=argument,
                call=operation.invoked,
                call_time=0.0,
                output=operation.result,
                status="info" if is_open else "ok",
                ret=operation.returned,
            )
        )
    return translated


# --- measuring -----------------------------------------------------------------------------------


@attrs.frozen(kw_only=True)
class Row:
    """The results for `seeds` histories of one kind. Times are processor seconds per history."""

    history: str
    operations: int
    seeds: int
    verdicts_are_right: bool
    steps: float  # the median number of model steps
    leto_s: float  # the median
    leto_worst_s: float
    steps_per_s: float
    detangle_s: float
    detangle_worst_s: float
    detangle_gave_up: int  # histories that exceeded the budget; their times are included


@attrs.frozen(kw_only=True)
class Comparison:
    """The results for all kinds of histories."""

    rows: tuple[Row, ...]

    @property
    def violations(self) -> Sequence[str]:
        """The kinds of histories for which a checker gave a wrong verdict."""
        return [f"wrong verdicts: {row.history}" for row in self.rows if not row.verdicts_are_right]

    def lines(self) -> Sequence[str]:
        """Format a row for each kind of history."""
        header = ("history", "operations", "steps", "leto", "worst", "steps/s", "detangle", "worst")
        rows = [
            (
                row.history,
                f"{row.operations}",
                f"{row.steps:.0f}",
                seconds(row.leto_s),
                seconds(row.leto_worst_s),
                f"{row.steps_per_s:.0f}",
                seconds(row.detangle_s),
                seconds(row.detangle_worst_s)
                + (f" ({row.detangle_gave_up} given up)" if row.detangle_gave_up else ""),
            )
            for row in self.rows
        ]
        return [
            *table(header, rows),
            f"Medians of {self.rows[0].seeds} histories each, processor time.",
            "Porcupine is not measured, because it needs a Go toolchain.",
        ]


def measure(seeds: int, detangle_budget: int) -> Comparison:
    """Generate the histories, and time both checkers on them."""
    rows: list[Row] = []
    for is_good, sort in ((True, "linearizable"), (False, "not")):
        stores = [draw_store_history(seed, is_good=is_good) for seed in range(seeds)]
        rivals = [
            _peer_check(_for_detangle(one, _store_for_detangle), _TextModel(), detangle_budget)
            for one in stores
        ]
        rows.append(_row(f"key-value, {sort}", stores, Store(), rivals, is_good=is_good))
        registers = [draw_register_history(seed, is_good=is_good) for seed in range(seeds)]
        rivals = [
            _peer_check(_for_detangle(one, _register_for_detangle), lin.Register(), detangle_budget)
            for one in registers
        ]
        rows.append(_row(f"register, {sort}", registers, Register(), rivals, is_good=is_good))
    return Comparison(rows=tuple(rows))


def _peer_check(
    history: Sequence[lin.Operation], model: lin.Model, budget: int
) -> Callable[[], bool | None]:
    """Return a function that returns detangle's verdict, or None if detangle gives up."""

    def judge() -> bool | None:
        try:
            return lin.check(history, model, budget=budget).ok
        except RuntimeError:
            return None

    return judge


def _row[CommandT, ResultT](
    name: str,
    histories: Sequence[Sequence[Operation[CommandT, ResultT]]],
    model: Model[CommandT, ResultT],
    rivals: Sequence[Callable[[], bool | None]],
    *,
    is_good: bool,
) -> Row:
    """Time the two checkers alternately, so that load on the machine affects both equally."""
    own_s: list[float] = []
    steps: list[float] = []
    rival_s: list[float] = []
    is_right, gave_up = True, 0
    for history, peer_check in zip(histories, rivals, strict=True):
        began = time.process_time()
        finding = check_history(history, model, STEPS_MAX)
        own_s.append(time.process_time() - began)
        steps.append(finding.steps)
        began = time.process_time()
        answer = peer_check()
        rival_s.append(time.process_time() - began)
        gave_up += answer is None
        expected = Verdict.LINEARIZABLE if is_good else Verdict.ILLEGAL
        is_right = is_right and finding.verdict is expected and answer in {is_good, None}
    return Row(
        history=name,
        operations=len(histories[0]),
        seeds=len(histories),
        verdicts_are_right=is_right,
        steps=middle(steps),
        leto_s=middle(own_s),
        leto_worst_s=max(own_s),
        steps_per_s=sum(steps) / sum(own_s),
        detangle_s=middle(rival_s),
        detangle_worst_s=max(rival_s),
        detangle_gave_up=gave_up,
    )


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=5, help="histories of each kind (default: 5)")
    flags.add_argument(
        "--detangle-budget",
        type=int,
        default=1_000_000,
        help="detangle's step limit per key (default: 1000000)",
    )
    options = flags.parse_args()
    return run(
        lambda: measure(options.seeds, options.detangle_budget),
        as_json=options.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
