"""The public API for testing a program: `@world.test` runs a test while servers or programs die."""

import inspect
import logging
import warnings
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, nullcontext, redirect_stderr, redirect_stdout
from io import StringIO
from typing import TYPE_CHECKING, Any, Final, cast, get_args

import attrs

from leto_sim.programs.calls import Call, Victim
from leto_sim.programs.fakes import install_fakes
from leto_sim.programs.fault_search import Failure, Trial, search_for_failure
from leto_sim.programs.real_world import RealWorld
from leto_sim.programs.report import add_failure_note
from leto_sim.programs.servers import KEEPS
from leto_sim.programs.simulated_world import TEST, Program, World

if TYPE_CHECKING:
    import pytest

__all__ = ["Program", "RealWorld", "World", "test"]

_VICTIMS: Final = get_args(Victim)


def _choose_victims(
    kill: Victim | Sequence[Victim], keeps: str, server: str | None
) -> tuple[Victim, ...]:
    """Validate the arguments of `test`, and return the victims of its faults."""
    victims: tuple[Victim, ...] = (kill,) if isinstance(kill, str) else tuple(kill)
    for value, allowed in (*((victim, _VICTIMS) for victim in victims), (keeps, tuple(KEEPS))):
        if value not in allowed:
            raise ValueError(f"no such thing {value!r}; there are {', '.join(allowed)}")
    if server is not None:
        if {"program", "pause"} & set(victims):
            raise ValueError("of a real program only the connections are broken")
        victims = ("node",)
    return victims


def test(
    *,
    nodes: int = 3,
    seeds: int | None = None,
    kill: Victim | Sequence[Victim] = "leader",
    keeps: str = "everysec",
    server: str | None = None,
) -> Callable[[Callable[..., object]], Callable[..., None]]:
    """Return a decorator that runs an async function `test(world)` once per possible fault.

    Args:
        nodes: The number of servers. A single one behaves like a single redis-server.
        seeds: The number of runs. By default there is one for each phase of each call that the
            programs make.
        kill: The victim of the faults, or several: `"leader"`, `"node"` (the server that the
            program is connected to) or `"program"` (the caller). `"pause"` suspends the program for
            a minute instead of killing it. With `()` the runs differ only in their seed.
        keeps: How much data a single server keeps in a crash; see `World`.
        server: The URL of a real server, for programs that do not use asyncio. The test must then
            be an ordinary function, and receives a `RealWorld`.

    Returns:
        A decorator that turns the function into a pytest test.

    Raises:
        ValueError: `kill` or `keeps` is invalid, or `kill` names a program together with `server`.
    """
    victims = _choose_victims(kill, keeps, server)

    def new_world(trial: Trial, *, recorded: bool) -> World | RealWorld:
        if server is not None:
            return RealWorld(server, trial.faults)
        return World(
            nodes=nodes, seed=trial.seed, keeps=keeps, faults=trial.faults, recorded=recorded
        )

    def decorate(main: Callable[..., object]) -> Callable[..., None]:
        """Wrap `main` in a test function that takes its fixtures and runs the fault search."""
        names = list(inspect.signature(main).parameters)
        self_count = 1 if names[:1] == ["self"] else 0
        if inspect.iscoroutinefunction(main) != (server is None):
            kind = "an async function" if server is None else "an ordinary function"
            raise TypeError(f"{main.__name__} is to be {kind}")

        def run(
            *instance: object, request: "pytest.FixtureRequest | None" = None, **fixtures: object
        ) -> None:
            requested_seeds = None if request is None else request.config.getoption("--leto-seeds")
            numbers = (
                requested_seeds
                if requested_seeds is not None
                else None
                if seeds is None
                else range(seeds)
            )

            def attempt(trial: Trial, *, recorded: bool = False) -> _Attempt:
                world = new_world(trial, recorded=recorded)
                shows_output = recorded or requested_seeds is not None
                try:
                    with nullcontext() if shows_output else _suppress_output():
                        world.run(lambda world: cast("Any", main(*instance, world, **fixtures)))
                except Exception as error:  # noqa: BLE001 - any exception is a test failure
                    return _Attempt(world, error)
                return _Attempt(world, None)

            with install_fakes() if server is None else nullcontext():
                result = search_for_failure(attempt, victims, numbers)
                if isinstance(result, Failure):
                    rerun = attempt(result.trial, recorded=True) if server is None else None
                    raise _annotate_error(result, rerun, request)
            if result.skipped and requested_seeds is None:
                warnings.warn(
                    f"{result.runs} runs are too few to kill something at each call, so this test may"
                    f" miss a fault: use seeds={result.runs + result.skipped}, or leave out seeds",
                    stacklevel=2,
                )
            if request is not None:  # shown by `pytest -rP`
                text = f"{result.runs} runs, and no harm done"
                request.node.add_report_section("call", "leto", text)

        run.__name__, run.__doc__, run.__module__ = main.__name__, main.__doc__, main.__module__
        vars(run).update(vars(main))  # copy pytest's marks
        keyword = inspect.Parameter.KEYWORD_ONLY
        fixture_parameters = [
            inspect.Parameter(name, keyword) for name in ("request", *names[self_count + 1 :])
        ]
        self_parameters = [
            inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
        ] * self_count
        vars(run)["__signature__"] = inspect.Signature([*self_parameters, *fixture_parameters])
        return run

    return decorate


vars(test)["__test__"] = False  # keep pytest from collecting the decorator as a test


@contextmanager
def _suppress_output() -> Generator[None]:
    """Discard the programs' output and logging, which only repeated runs display."""
    before = logging.root.manager.disable
    logging.disable()
    try:
        with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
            yield
    finally:
        logging.disable(before)


@attrs.frozen
class _Attempt:
    world: World | RealWorld
    error: BaseException | None

    @property
    def program_calls(self) -> Sequence[Call]:
        return [call for call in self.world.calls.all if call.program != TEST]


def _annotate_error(
    failure: Failure, rerun: _Attempt | None, request: "pytest.FixtureRequest | None"
) -> BaseException:
    """Return the test's error with a report attached. `rerun` is the recorded repeat of the run."""
    failed = cast("_Attempt", failure.attempt)
    assert failed.error is not None, "it is a failure"
    run_number, reported = failure.original.number, rerun or failed
    add_failure_note(
        failed.error, reported.world, f"run {run_number}: {failure.trial}", request, run_number
    )
    if type(reported.error) is not type(failed.error):
        failed.error.add_note(
            "\nThe same run went otherwise when it was repeated: something has a say that no seed"
            "\ndecides, such as the order of a set of texts (which PYTHONHASHSEED=0 fixes)."
        )
    return failed.error
