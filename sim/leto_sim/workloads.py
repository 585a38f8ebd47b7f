"""What clients ask for, and how what they saw is judged.

Two workloads: registers, which the simulator runs unless a user brings a machine, and commands of
a user's own machine. When a client asks, which node, and how often again is `clients`.
"""

import zlib
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from random import Random
from typing import Final, Protocol, TypeAlias, TypeVar, cast

import attrs

from leto.machine import StateMachine
from leto.raft.types import Index
from leto_sim.client_profile import ClientProfile
from leto_sim.lincheck import RegisterDialect
from leto_sim.lincheck.history import Json, OperationEncoder, write_history
from leto_sim.lincheck.known_order import InKnownOrder
from leto_sim.lincheck.model import CommandT, Model, Operation, ResultT, Verdict
from leto_sim.lincheck.register import Read, Register, RegisterOperation, WriteValue
from leto_sim.lincheck.search import DEFAULT_STEP_BUDGET, Search, check_history
from leto_sim.lincheck.witness import Witness, describe_operation, find_witness, timeline
from leto_sim.result import Evidence, PropertyViolated

LINEARIZABILITY: Final = "linearizability"
VERDICT: Final = "the linearizability search reaches a verdict"
EXACTLY_ONCE: Final = "a command of a session is performed exactly once"  # each level looks itself
NUMBER_BYTES = 8
_DISPLAY_CHARS_MAX = 48
_ROWS_MAX: Final = 9  # of what shows a violation: with the rest, one screen
_OTHER_ORDER_STEPS: Final = 100_000  # for a history that the log's order does not explain
_WRITE_BYTES = 8
_VALUE_RANGE = 1 << 48  # of a register
_FINGERPRINT_BYTES = 4

MachineT = TypeVar("MachineT", bound=StateMachine)


@attrs.frozen
class Propose:
    """Have a command replicated. What a client sees is what `apply` returned."""

    command: bytes
    key: Hashable = None  # what it is about, if the history is to be judged part by part
    repeats: bool = False  # until there is an answer: such a command must be exactly-once
    first: int | None = None  # the number of the first attempt, once there was one

    def begun(self, number: int) -> "Propose":
        """Return this request with the number of its first attempt."""
        return attrs.evolve(self, first=number)


@attrs.frozen
class Query:
    """Ask a node's machine, once it has everything that was acknowledged anywhere (§6.4).

    What a client sees is what `answer` returns. It must not change the machine.
    """

    answer: Callable[[StateMachine], object]
    question: Hashable = None  # what is asked, for the judge of the history
    key: Hashable = None

    @classmethod
    def of(
        cls,
        machine: type[MachineT],
        answer: Callable[[MachineT], object],
        *,
        question: Hashable = None,
        key: Hashable = None,
    ) -> "Query":
        """A question to machines of that class."""

        def answer_of(asked: StateMachine) -> object:
            assert isinstance(asked, machine), f"a {machine.__name__} is asked, not {asked!r}"
            return answer(asked)

        return cls(answer_of, question, key)


Request: TypeAlias = Propose | Query


@attrs.frozen(kw_only=True)
class HistoryEntry:
    """What a client asked for, and what came of it."""

    request: Request
    number: int | None  # of the last attempt; None if no node was ever asked
    invoked: int
    returned: int | None = None  # None: the client never learnt the outcome
    given_up: int | None = None  # when it ceased to wait for that; None, too, if it still does
    result: object = None
    client: str = ""
    index: Index | None = None  # of its entry, or as of which it was read; None if not told
    # For a `CommandWorkload`: which of the committed commands it is, even if it got no answer.
    position: int | None = None


class Workload(Protocol):
    @property
    def header_bytes(self) -> int:
        """So much of an entry's data stands before the machine's command."""

    def draw(self, rng: Random, habits: ClientProfile) -> Sequence[Request]:
        """What one client asks for next, all at once."""

    def last_look(self, habits: ClientProfile) -> Sequence[Request]:
        """What is asked when all is over: a run's last requests."""

    def encode(self, request: Propose, number: int) -> bytes:
        """An entry's data. No two numbers give equal ones: a refused one must never be seen."""

    def judge(self, history: Sequence[HistoryEntry]) -> None:
        """Raises `PropertyViolated` if clients cannot have seen that."""

    def write(self, history: Sequence[HistoryEntry]) -> Iterator[str]:
        """The history as `leto-sim lincheck` reads it; nothing, if it has no model for that."""
        del history
        return iter(())

    def describe(self, seen: HistoryEntry) -> tuple[str, str]:
        """What was asked for and what the client was told, for the eyes."""
        return describe_operation(_as_operation(seen), RequestEncoder())


class Registers(StateMachine):
    """Its fingerprint makes machines differ for ever once they applied different commands."""

    def __init__(self) -> None:
        self._values: dict[int, int] = {}
        self._fingerprint = 0

    def apply(self, command: bytes) -> bytes:
        key, value = decode_write(command)
        self._values[key] = value
        self._fingerprint = zlib.crc32(command, self._fingerprint)
        return b""

    def read(self, key: int) -> int | None:
        return self._values.get(key)

    def snapshot(self) -> bytes:
        if not self._values:
            return b""
        items = [encode_write(key, value) for key, value in sorted(self._values.items())]
        return self._fingerprint.to_bytes(_FINGERPRINT_BYTES, "big") + b"".join(items)

    def restore(self, content: bytes) -> None:
        self._fingerprint = int.from_bytes(content[:_FINGERPRINT_BYTES], "big")
        items = range(_FINGERPRINT_BYTES, len(content), _WRITE_BYTES)
        self._values = dict(decode_write(content[at : at + _WRITE_BYTES]) for at in items)


def encode_write(key: int, value: int) -> bytes:
    return (key * _VALUE_RANGE + value).to_bytes(_WRITE_BYTES, "big")


def decode_write(command: bytes) -> tuple[int, int]:
    return divmod(int.from_bytes(command, "big"), _VALUE_RANGE)


@attrs.frozen
class RegisterWorkload(Workload):
    """Clients of `Registers`: no two writes are of the same value."""

    header_bytes = 0

    def draw(self, rng: Random, habits: ClientProfile) -> Sequence[Request]:
        if rng.random() < habits.reads:
            return (_read_query(rng.randrange(habits.keys)),)
        burst = rng.randint(1, habits.burst_max)
        return tuple(Propose(b"", rng.randrange(habits.keys)) for _ in range(burst))

    def last_look(self, habits: ClientProfile) -> Sequence[Request]:
        return tuple(_read_query(key) for key in range(habits.keys))

    def encode(self, request: Propose, number: int) -> bytes:
        assert isinstance(request.key, int), request
        return encode_write(request.key, number)

    def judge(self, history: Sequence[HistoryEntry]) -> None:
        check_linearizable(_as_operations(history), Register(), RegisterDialect())

    def write(self, history: Sequence[HistoryEntry]) -> Iterator[str]:
        return write_history(_as_operations(history), RegisterDialect())

    def describe(self, seen: HistoryEntry) -> tuple[str, str]:
        if isinstance(seen.request, Propose):
            return f"write {seen.request.key} {seen.number}", "ok"
        return f"read {seen.request.key}", "nil" if seen.result is None else str(seen.result)


def _read_query(key: int) -> Query:
    return Query.of(Registers, lambda registers: registers.read(key), key=key)


def _as_operations(history: Sequence[HistoryEntry]) -> Sequence[RegisterOperation]:
    return [
        attrs.evolve(
            cast("RegisterOperation", _as_operation(seen)),
            command=Read() if isinstance(seen.request, Query) else WriteValue(seen.number),
            result=seen.result if isinstance(seen.result, int) else None,
        )
        for seen in sent_requests(history)
    ]


@attrs.frozen(kw_only=True)
class CommandWorkload(Workload):
    """Clients of any machine.

    Args:
        commands: commands to choose from, or a function that draws one.
        query: draws a question, which is asked instead of a command in the scenario's
            share of reads; without it, clients ask none.
        model: what the answers must mean; the history is linearizable by it. A run also fails
            if the search for an order gives up.
    """

    header_bytes = NUMBER_BYTES
    commands: Sequence[bytes] | Callable[[Random], bytes]
    query: Callable[[Random], Query] | None = None
    model: Model[Request, object] | None = None

    def __attrs_post_init__(self) -> None:
        if not callable(self.commands):
            check_commands(self.commands)

    def draw(self, rng: Random, habits: ClientProfile) -> Sequence[Request]:
        if self.query is not None and rng.random() < habits.reads:
            return (self.query(rng),)
        burst = rng.randint(1, habits.burst_max)
        return tuple(Propose(self._draw_command(rng)) for _ in range(burst))

    def last_look(self, habits: ClientProfile) -> Sequence[Request]:
        del habits
        return ()

    def encode(self, request: Propose, number: int) -> bytes:
        return number.to_bytes(NUMBER_BYTES, "big") + request.command

    def judge(self, history: Sequence[HistoryEntry]) -> None:
        if self.model is None:
            return
        by_key: dict[Hashable, list[HistoryEntry]] = {}
        for seen in sent_requests(history):
            by_key.setdefault(seen.request.key, []).append(seen)
        for part in by_key.values():
            _check_commands_and_queries(part, self.model)

    def with_positions(
        self, history: Sequence[HistoryEntry], log: Iterable[bytes]
    ) -> Sequence[HistoryEntry]:
        """Return the history with each command's position in `log`, the committed commands."""
        positions: dict[bytes, int] = {}
        for position, data in enumerate(log):
            positions.setdefault(data, position)
        return [
            attrs.evolve(seen, position=positions.get(self.encode(seen.request, seen.number)))
            if isinstance(seen.request, Propose) and seen.number is not None
            else seen
            for seen in history
        ]

    def _draw_command(self, rng: Random) -> bytes:
        return self.commands(rng) if callable(self.commands) else rng.choice(self.commands)


def check_commands(commands: Iterable[object]) -> None:
    for command in commands:
        if not isinstance(command, bytes):
            raise TypeError(f"a command is bytes, such as b'buy', and not {command!r}")


def _as_operation(seen: HistoryEntry) -> Operation[Request, object]:
    return Operation(
        key=seen.request.key,
        command=seen.request,
        invoked=seen.invoked,
        returned=seen.returned,
        result=seen.result,
        client=seen.client,
    )


def sent_requests(history: Sequence[HistoryEntry]) -> Sequence[HistoryEntry]:
    """The history without the requests that reached no node: they cannot have had an effect."""
    return [seen for seen in history if seen.number is not None]


def _check_commands_and_queries(
    history: Sequence[HistoryEntry], model: Model[Request, object]
) -> None:
    """Judge the history of one key: by the order of the log first, which takes linear time."""
    operations = [_as_operation(seen) for seen in history]
    answered = [seen for seen in history if seen.returned is not None]
    if any(isinstance(seen.request, Propose) and seen.position is None for seen in answered):
        check_linearizable(operations, model, RequestEncoder())  # the log is not known
        return
    positions = [(seen.position, n) for n, seen in enumerate(history) if seen.position is not None]
    commands = [operations[number] for _, number in sorted(positions)]
    reads = [one for one in operations if _is_query(one) and one.returned is not None]
    search = Search(InKnownOrder(model, commands, _is_query), [*commands, *reads])
    verdict = Verdict.UNKNOWN
    while verdict is Verdict.UNKNOWN:  # no budget: this search does not backtrack
        verdict = next(search.turns)
    if verdict is Verdict.LINEARIZABLE:
        return
    if _finds_order(operations, model, RequestEncoder(), _OTHER_ORDER_STEPS):
        return
    what = (
        f"the {len(operations)} operations on key {operations[0].key!r} contradict the model in"
        f" the order of the log, and {_OTHER_ORDER_STEPS} steps of search found no other order"
    )
    raise PropertyViolated(
        LINEARIZABILITY, what, evidence=lambda: _where_order_ends(search, commands, reads)
    )


def _is_query(operation: Operation[Request, object]) -> bool:
    return isinstance(operation.command, Query)


def _where_order_ends(
    search: Search[Request, object],
    commands: Sequence[Operation[Request, object]],
    reads: Sequence[Operation[Request, object]],
) -> Evidence:
    """Show the last operations that the log's order explains, and the next command and query."""
    placed = {id(one) for one in search.longest_order}
    next_command = [one for one in commands if id(one) not in placed][:1]
    late_reads = [one for one in reads if id(one) not in placed]
    next_read = sorted(late_reads, key=lambda one: one.returned or 0)[:1]
    explained = tuple(search.longest_order[2 - _ROWS_MAX :])
    shown = (*explained, *next_command, *next_read)
    witness = Witness(shown, explained, len(search.operations) - len(shown))
    title = "the last operations that the order of the log explains, and what comes next:"
    return _as_evidence(title, witness, RequestEncoder())


def check_linearizable(
    operations: Sequence[Operation[CommandT, ResultT]],
    model: Model[CommandT, ResultT],
    wording: OperationEncoder[CommandT, ResultT],
) -> None:
    """Raise `PropertyViolated` unless an order is found that explains what clients saw."""
    if not _finds_order(operations, model, wording, DEFAULT_STEP_BUDGET):
        what = (
            f"the search gave up after {DEFAULT_STEP_BUDGET} steps, so {len(operations)} operations"
            " are not judged; use fewer clients or events, or more keys"
        )
        raise PropertyViolated(VERDICT, what)


def _finds_order(
    operations: Sequence[Operation[CommandT, ResultT]],
    model: Model[CommandT, ResultT],
    wording: OperationEncoder[CommandT, ResultT],
    step_budget: int,
) -> bool:
    """Return whether an order is found within the budget; raise if there is certainly none."""
    finding = check_history(operations, model, step_budget)
    if finding.verdict is not Verdict.ILLEGAL:
        return finding.verdict is Verdict.LINEARIZABLE

    def evidence() -> Evidence:
        witness = find_witness(finding.operations, model)
        title = (
            f"{len(witness.operations)} of them show it; in front, the longest order that there is:"
        )
        return _as_evidence(title, witness, wording)

    what = f"the {len(finding.operations)} operations on key {finding.key!r} have no order"
    raise PropertyViolated(LINEARIZABILITY, what, evidence=evidence)


def _as_evidence(
    title: str, witness: Witness[CommandT, ResultT], wording: OperationEncoder[CommandT, ResultT]
) -> Evidence:
    return Evidence(
        lines=(title, *timeline(witness, wording, rows_max=_ROWS_MAX)),
        operations=tuple(
            (one.client, one.invoked, describe_operation(one, wording)[0])
            for one in witness.operations
        ),
    )


class RequestEncoder:
    """Requests to a machine of which nothing is known, and what it returned."""

    def encode(self, command: Request) -> tuple[str, Sequence[Json]]:
        if isinstance(command, Propose):
            return _format_value(command.command), ()
        return "query" if command.question is None else _format_value(command.question), ()

    def encode_result(self, result: object) -> Json:
        return _format_value(result)


def _format_value(value: object) -> str:
    if isinstance(value, bytes):
        text = value.decode("ascii", "replace")
        value = text if text.isprintable() and text.isascii() else value.hex(" ")
    text = "nil" if value is None else str(value)
    return text if len(text) <= _DISPLAY_CHARS_MAX else text[: _DISPLAY_CHARS_MAX - 1] + "…"


# Names from earlier releases.
Seen = HistoryEntry
