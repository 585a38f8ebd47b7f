"""The operations that a test's clients record, and the check of their linearizability."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final, TypeAlias

import attrs

from leto_sim.hosts.current import CURRENT, outside
from leto_sim.hosts.errors import ErrorTypes, NotLinearizable
from leto_sim.hosts.journal import HostJournal
from leto_sim.hosts.process import Kernel
from leto_sim.lincheck.model import Model, Operation, Verdict
from leto_sim.lincheck.objects import Call
from leto_sim.lincheck.plain import MethodCall, PlainModel
from leto_sim.lincheck.search import DEFAULT_STEP_BUDGET, Search, check_history
from leto_sim.lincheck.values import consume, describe, describe_value
from leto_sim.lincheck.witness import Witness, timeline

_AnyOperation: TypeAlias = Operation[Any, Any]
_ErrorClasses: TypeAlias = tuple[type[BaseException], ...]
_PLAIN_STEP_BUDGET: Final = 300_000  # a step may copy the object
_ANSWERED_SHOWN: Final = 6
_UNANSWERED_SHOWN: Final = 4


class History:
    """The operations of one run. Their times are positions in the order of all their events."""

    def __init__(self, kernel: Kernel, journal: HostJournal) -> None:
        self._kernel, self._journal = kernel, journal
        self._operations: dict[int, Operation[MethodCall, object]] = {}  # by invocation
        self._times_us: list[int] = []  # of each position
        self._clients: dict[object, str] = {}  # by thread and task

    def record(
        self,
        function: Callable[..., object],
        arguments: tuple[object, ...],
        *,
        name: str,
        key: Hashable,
        unknown: ErrorTypes,
        rejected: ErrorTypes,
    ) -> object:
        """Implement `HostWorld.record`."""
        unknown, rejected = _error_classes(unknown), _error_classes(rejected)
        invoked = self._next_position()
        with outside():
            described = describe(arguments)
            text = f"#{invoked}" if described.opaque_types else described.text
            call = MethodCall(name, _copy(arguments, f"an argument of {name}"), text)
        operation = self._operations[invoked] = Operation(
            key=key, command=call, invoked=invoked, client=self._name_client()
        )

        def on_error(error: BaseException) -> None:
            if _is_rejection(error, unknown, rejected):
                del self._operations[invoked]

        def finish(result: object) -> object:
            with outside():
                copy = _copy(result, f"the result of {name}")
                self._operations[invoked] = attrs.evolve(
                    operation, returned=self._next_position(), result=copy
                )
            return result

        async def finish_later(pending: Awaitable[object]) -> object:
            try:
                result = await pending
            except expected as error:
                on_error(error)
                return None
            return finish(result)

        expected = unknown + rejected
        try:
            value = function(*arguments)
        except expected as error:
            on_error(error)
            return None
        return finish_later(value) if inspect.isawaitable(value) else finish(value)

    def check(self, given: Any) -> None:  # noqa: ANN401 - a model in any form
        """Implement `HostWorld.check_history`."""
        operations: list[_AnyOperation] = list(self._operations.values())
        if hasattr(given, "initial") and hasattr(given, "step"):
            model, budget = given() if isinstance(given, type) else given, DEFAULT_STEP_BUDGET
            operations = list(map(_with_hashable_values, operations))
        else:
            model = PlainModel(given if callable(given) else lambda: given)
            budget = _PLAIN_STEP_BUDGET
        self._journal.checked_operations["answered"] += sum(
            o.returned is not None for o in operations
        )
        self._journal.checked_operations["unanswered"] += sum(
            o.returned is None for o in operations
        )
        self._journal.checked_histories += 1
        finding = check_history(operations, model, budget)
        if finding.verdict is Verdict.ILLEGAL:
            raise NotLinearizable("\n".join(self._explain(finding.operations, model, budget)))
        if finding.verdict is Verdict.UNKNOWN:
            self._kernel.notices["history"] = (
                f"with seed {self._kernel.seed}, check_history gave up, because too many operations"
                " overlap or have no answer: use more keys, or pass rejected= to record"
            )

    def _next_position(self) -> int:
        self._times_us.append(self._kernel.scheduler.now)
        return len(self._times_us) - 1

    def _name_client(self) -> str:
        thread, task = CURRENT.thread, None
        with suppress(RuntimeError):  # no loop is running
            task = asyncio.current_task()
        client = thread.process.pid, thread.number, task and task.get_name()
        return self._clients.setdefault(client, f"c{len(self._clients) + 1}")

    def _explain(
        self, operations: Sequence[_AnyOperation], model: Model[Any, Any], budget: int
    ) -> Iterator[str]:
        """Draw the first result that no order explains, what has led to it, and the faults."""
        search = Search(model, operations, may_decide=False)
        search.run(budget)
        explained = {operation.invoked for operation in search.longest_order}
        answered = [operation for operation in operations if operation.returned is not None]
        unexplained = [operation for operation in answered if operation.invoked not in explained]
        culprit = min(unexplained or answered, key=lambda operation: operation.returned or 0)
        end = culprit.returned or 0
        earlier = [o for o in operations if o.invoked < end and o is not culprit]
        shown = [culprit, *[o for o in earlier if o.returned is not None][-_ANSWERED_SHOWN:]]
        shown += [o for o in earlier if o.returned is None][-_UNANSWERED_SHOWN:]
        shown.sort(key=lambda operation: operation.invoked)
        lines = timeline(Witness(tuple(shown), tuple(search.longest_order), 0), _Encoder())
        rows = [(self._times_us[o.invoked], line) for o, line in zip(shown, lines, strict=True)]
        rows += [
            (entry.time_us, f"   *  {entry.source} {entry.text}".partition("\n")[0])
            for entry in self._journal.entries
            if not entry.is_minor and rows[0][0] <= entry.time_us <= self._times_us[end]
        ]
        call = f"{culprit.command.name}{describe_value(culprit.command.arguments)}"
        key = "" if culprit.key is None else f" on the key {culprit.key!r}"
        yield f"no order of the operations{key} lets {call} return {describe_value(culprit.result)}\n"
        if omitted := len(earlier) + 1 - len(shown):
            yield f"{'…':>10}  ({omitted} earlier)"
        for time_us, text in sorted(rows, key=lambda row: row[0]):
            yield f"{time_us / 1e6:>10.4f}{text}"
        yield "\nThe numbers show the longest valid order. A dash marks what does not fit it.\n"


def _error_classes(given: object) -> _ErrorClasses:
    classes = tuple(given) if isinstance(given, list | set | tuple) else (given,)
    if not all(isinstance(cls, type) and issubclass(cls, BaseException) for cls in classes):
        raise TypeError(f"unknown and rejected must be classes of exceptions, but not {given!r}")
    return classes


def _is_rejection(error: BaseException, unknown: _ErrorClasses, rejected: _ErrorClasses) -> bool:
    """Return whether `rejected` names an error more specifically than `unknown` does."""
    rivals = [cls for cls in unknown if isinstance(error, cls)]
    return any(
        isinstance(error, cls) and all(rival in cls.__mro__[1:] for rival in rivals)
        for cls in rejected
    )


def _copy(value: Any, role: str) -> Any:  # noqa: ANN401
    try:
        return consume(deepcopy(value))
    except TypeError as error:
        raise TypeError(
            f"record cannot copy {role} ({error}); use plain data, such as a list"
        ) from None


class _Encoder:
    """The `OperationEncoder` of recorded operations."""

    def encode(self, command: Call | MethodCall) -> tuple[str, Sequence[str]]:
        return command.name, list(map(describe_value, command.arguments))

    def encode_result(self, result: object) -> str:
        return describe_value(result)


def _with_hashable_values(operation: _AnyOperation) -> _AnyOperation:
    """Convert an operation to the form in which a `Model` gets it from a history file."""

    def convert(value: Any) -> Any:  # noqa: ANN401
        if isinstance(value, dict):
            return tuple(sorted(map(convert, value.items()), key=repr))
        return tuple(map(convert, value)) if isinstance(value, list | tuple) else value

    call = Call(operation.command.name, convert(operation.command.arguments))
    return attrs.evolve(operation, command=call, result=convert(operation.result))
