"""`check_class`: the choice of cases, and the report of a failure."""

import os
import shlex
import sys
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import count, product
from typing import Any, Final, NamedTuple

import attrs

from leto_sim.api.hypothesis_settings import adapt_calling_test
from leto_sim.class_check.callers import needs_event_loop
from leto_sim.class_check.calls import Call, has_strategy, is_strategy, name_of, to_call
from leto_sim.class_check.cancellations import find_cancellation_bug
from leto_sim.class_check.case import STATE, Case, Outcome, Subject, Violation, shorten
from leto_sim.class_check.crashes import find_crash_bug
from leto_sim.class_check.races import find_race
from leto_sim.hosts import SimulationWarning
from leto_sim.hosts.aborts import deferring_signals
from leto_sim.hosts.fakes import install_fakes
from leto_sim.hosts.process import current_process
from leto_sim.hosts.world import package_names
from leto_sim.reports.artifacts import (
    hash_seed_advice,
    rerun_argument,
    running_test,
    with_hash_seed,
)
from leto_sim.reports.notices import publish_notices
lazy from leto_sim.class_check.generation import try_generated_cases

_VARIABLE: Final = "LETO_POINT"
_LABEL_COLUMNS: Final = 13
_COLUMNS: Final = 100


class _Kind(NamedTuple):
    find_violation: Callable[[Case], Violation | None]
    call_count: int
    without_points: str


_NO_EFFECTS: Final = "changes a file below the working directory; use relative paths"
_KINDS: Final = {
    "threads": _Kind(
        find_race, 2, "runs Python code in a thread, or awaits anything but another call"
    ),
    "kill": _Kind(partial(find_crash_bug, cuts_power=False), 1, _NO_EFFECTS),
    "power": _Kind(partial(find_crash_bug, cuts_power=True), 1, _NO_EFFECTS),
    "cancel": _Kind(find_cancellation_bug, 2, "waits in an await"),
}


class ClassBroken(AssertionError):
    """Raised by `check_class` if an interrupted call has an outcome that it must not have."""


def check_class(
    create: Callable[[], object],
    calls: Iterable[object] | Mapping[str, object],
    state: Callable[[Any], object] | None = None,
    *,
    against: str | Collection[str] = "threads",
    prepare: Callable[[Any], object] | None = None,
    durable: bool = True,
    accept: Collection[tuple[object, object]] = (),
    examples: int = 30,
    timeout_s: float = 60.0,
    private_packages: Collection[str] = (),
    library_points: int | None = 100,
) -> dict[str, int]:
    """Interrupt the calls of a class at each point, and compare with uninterrupted runs.

    Each run has a new process on a simulated host, and starts in an empty directory.

    Args:
        create: Returns the object. After a crash, it is called again, and finds the same files.
        calls: A list of calls, or a dict of them by name. A call is the name of a method, a
            function of the object, or a tuple of either and its arguments: `("put", 1)`. A call or
            an argument may be a strategy of Hypothesis.
        state: Returns what a user could see of the object. Only `"cancel"` does not need it.
        against: What the class promises to withstand, or a list of these. `"threads"`: two calls in
            two threads have the outcome of one of their sequential orders; if any function is
            async, the calls run in two tasks instead. `"kill"` and `"power"`: after a kill or a
            power cut, the state is that from before or after the call.
            `"cancel"`: after an asyncio task is cancelled, other tasks and later calls succeed.
        prepare: Gets the new object, and brings it into the state in which the calls begin.
        durable: Whether a call that has returned must survive a crash.
        accept: Pairs of calls, or of their names, which are harmless together and so not tried.
        examples: With strategies, the number of generated cases for each kind of interruption.
        timeout_s: The simulated time after which a call counts as one that never returns.
        private_packages: Installed packages that keep state in their modules, so that each process
            must import its own copy.
        library_points: If a call has more points than this in one library, `"threads"` tries only
            that many of them, and its locks, system calls and SQL statements. None tries all. Your
            own code and the package of the object's class have no limit.

    Returns:
        The number of interrupted runs, for each item of `against`.

    Raises:
        ClassBroken: An interrupted run has had a wrong outcome. The message is the report.
        ValueError: An argument is invalid, the calls have no point at which to interrupt them,
            their results differ even without an interruption, or the runs share state.
        TypeError: A call has none of the forms above.
        SimulatorError: The simulator itself has failed.
    """
    if current_process() is not None:
        raise ValueError(
            "check_class cannot run inside a simulation, which also imports your modules: call it"
            " in a test without @world.test"
        )
    adapt_calling_test()
    kinds = [against] if isinstance(against, str) else list(against)
    if not kinds or not _KINDS.keys() >= set(kinds):
        raise ValueError(f"against must name some of {', '.join(_KINDS)}, but is {against!r}")
    if state is None and kinds != ["cancel"]:
        raise ValueError("pass state, a function that returns what a user could see of the object")
    if not all(map(callable, (create, state or create, prepare or create))):
        raise TypeError("create, state and prepare must be functions or classes")
    if examples < 1 or timeout_s <= 0:
        raise ValueError("examples and timeout_s must be positive")
    if library_points is not None and (type(library_points) is not int or library_points < 0):
        raise ValueError(f"library_points must be a count or None, but is {library_points!r}")
    given = _list_calls(calls)
    subject = Subject(
        create=create,
        prepare=prepare,
        state=state,
        is_durable=durable,
        timeout_s=timeout_s,
        private_packages=package_names(private_packages),
        library_points=library_points,
        call_count=len(given),
    )
    check = _Check(subject, given, _name_pairs(accept, given), examples)
    with deferring_signals(), install_fakes(), closing(subject.status):
        subject.uses_tasks = "threads" in kinds and check.needs_event_loop()
        for kind in kinds:
            check.repeat_failure(kind)
        counts = {kind: check.search(kind) for kind in kinds}
    publish_notices(object(), subject.notices.values(), SimulationWarning)
    return counts


def _list_calls(calls: Any) -> list[tuple[str | None, object]]:  # noqa: ANN401 - unchecked input
    """Return each call with the name that the user has given it, if any."""
    if isinstance(calls, Mapping):
        given = list(calls.items())
    else:
        is_single = isinstance(calls, str) or callable(calls) or is_strategy(calls)
        given = [(None, call) for call in ([calls] if is_single else calls)]
    if not given:
        raise ValueError("calls is empty")
    return given


def _has_drawn_name(call: object) -> bool:
    return is_strategy(call[0] if type(call) is tuple else call)


def _name_pairs(
    pairs: Collection[Any], calls: Sequence[tuple[str | None, object]]
) -> set[frozenset[str]]:
    """Return the accepted pairs by their names, or raise `ValueError` if one is unknown."""
    names = [name or name_of(call) for name, call in calls]
    are_names_drawn = any(_has_drawn_name(call) for _, call in calls)

    def find(wanted: object) -> str:
        for name, (_, call) in zip(names, calls, strict=True):
            if wanted in (name, call):
                return name
        if not are_names_drawn:
            raise ValueError(f"accept names {name_of(wanted)!r}, but the calls are {names}")
        return name_of(wanted)

    if not all(isinstance(pair, tuple | list) and len(pair) == 2 for pair in pairs):  # noqa: PLR2004
        raise ValueError('accept must be a list of pairs, such as [("put", "size")]')
    return {frozenset(map(find, pair)) for pair in pairs}


@attrs.frozen
class _Check:
    """One call of `check_class`."""

    _subject: Subject
    _calls: Sequence[tuple[str | None, object]]
    _accepted: Collection[frozenset[str]]
    _examples: int

    def needs_event_loop(self) -> bool:
        """Return whether any function is async. Only calling it can tell, as it may be a lambda."""
        answers: dict[str, bool] = {}  # by the name of the call

        def try_call(calls: Sequence[Call], _earlier: Sequence[Call], _key: str) -> None:
            if calls[0].name not in answers and not any(answers.values()):
                case = Case(self._subject, calls)
                answers[calls[0].name] = needs_event_loop(case)
                case.check_isolation()

        self._for_each_case(1, try_call)
        return any(answers.values())

    def repeat_failure(self, kind: str) -> None:
        """Try the interruption that the environment names, if it belongs to this check."""
        prefix, *position = os.environ.get(_VARIABLE, "").split(":")
        match position:
            case [key, trial] if (
                prefix == self._prefix(kind) and trial.removeprefix("-").isdecimal()
            ):
                self._try_cases(kind, key, int(trial))

    def search(self, kind: str) -> int:
        """Try all interruptions of one kind, and return their number."""
        subject = self._subject
        subject.trial_count, subject.failures = 0, {}
        self._try_cases(kind)
        for name, result in subject.failures.items():
            if result is None:
                continue
            text = f"{name} {result.text} even without an interruption, so it is hardly tested"
            if name == STATE or (result.error is not None and result.error.is_mistake):
                raise ValueError(text) from result.error
            subject.notices[name] = text
        if subject.failures and not subject.trial_count:
            reason = f"there is nothing to interrupt: no call {_KINDS[kind].without_points}"
            if kind != "threads":
                raise ValueError("\n".join([reason, *subject.notices.values()]))
            subject.notices[kind] = reason  # such calls are atomic, which is a way to be correct
        return subject.trial_count

    def _prefix(self, kind: str) -> str:
        """Identify this check, because a test may have several."""
        return f"{kind}-{zlib.crc32(name_of(self._subject.create).encode()) % 1000}"

    def _try_cases(self, kind: str, only: str | None = None, trial: int | None = None) -> None:
        call_count = _KINDS[kind].call_count
        fixed_count = sum(not has_strategy(call) for _, call in self._calls)
        total = fixed_count**call_count + self._examples * (fixed_count < len(self._calls))
        titles = (f"leto: {kind}, case {min(number, total)} of {total}" for number in count(1))
        self._for_each_case(call_count, partial(self._try_case, kind, trial, titles), only)

    def _for_each_case(
        self,
        call_count: int,
        try_case: Callable[[Sequence[Call], Sequence[Call], str], None],
        only: str | None = None,
    ) -> None:
        fixed = [to_call(call, name) for name, call in self._calls if not has_strategy(call)]
        for number, calls in enumerate(product(fixed, repeat=call_count)):
            if only in {None, str(number)}:
                try_case(calls, (), str(number))
        if len(fixed) < len(self._calls) and not (only or "").isdecimal():
            try_generated_cases(
                self._calls, try_case, call_count=call_count, examples=self._examples, only=only
            )

    def _try_case(
        self,
        kind: str,
        trial: int | None,
        titles: Iterator[str],
        calls: Sequence[Call],
        earlier: Sequence[Call],
        key: str,
    ) -> None:
        names, title = tuple(call.name for call in calls), next(titles)
        if len(names) > 1 and frozenset(names) in self._accepted:
            return
        case = Case(self._subject, calls, earlier)
        case.only_trial, case.title = trial, title
        try:
            violation = _KINDS[kind].find_violation(case)
        finally:  # shared state also explains why results differ between runs
            case.check_isolation()
        if violation is None:
            return
        has_other_pairs = len(self._calls) > 1 or _has_drawn_name(self._calls[0][1])
        rows = [
            ("after", ", ".join(call.label for call in earlier)),
            ("interrupted", "\n".join(violation.place)),
            ("outcome", _describe_outcome(violation.outcome)),
            *(("allowed", _describe_outcome(*allowed)) for allowed in violation.allowed),
            *violation.details,
            ("if harmless", f"accept=[{names!r}]" * (len(names) > 1 and has_other_pairs)),
            ("note", hash_seed_advice()),
            ("rerun", _rerun_command(f"{self._prefix(kind)}:{key}:{violation.trial}")),
        ]
        usual = {item for outcome, _ in violation.allowed for item in outcome}
        errors = (item[1].error for item in violation.outcome if item not in usual)
        report = "\n".join([violation.headline, "", *_format_rows(rows)])
        raise ClassBroken(report) from next(filter(None, errors), None)


def _describe_outcome(outcome: Outcome, remark: str = "") -> str:
    parts = [f"{label} → {shorten(result.text)}" for label, result in outcome]
    is_short = sum(len(part) + 2 for part in parts) <= _COLUMNS - 2 * _LABEL_COLUMNS
    return ("; " if is_short else "\n").join(parts) + f"  ({remark})" * bool(remark)


def _format_rows(rows: Iterable[tuple[str, str]]) -> Iterator[str]:
    for label, text in rows:
        for number, line in enumerate(text.splitlines()):
            yield f"{'' if number else label:<{_LABEL_COLUMNS}}{line}"


def _rerun_command(point: str) -> str:
    tests = list(map(rerun_argument, running_test))
    words = ["pytest", *tests] if tests else ["python", *sys.orig_argv[1:]]
    return with_hash_seed(f"{_VARIABLE}={shlex.quote(point)} {shlex.join(words)}")
