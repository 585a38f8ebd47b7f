"""What a test of a program imports: `@world.test`, which runs it while servers or programs die."""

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


def test(
    *,
    nodes: int = 3,
    seeds: int | None = None,
    kill: Victim | Sequence[Victim] = "leader",
    keeps: str = "everysec",
    server: str | None = None,
) -> Callable[[Callable[..., object]], Callable[..., None]]:
    """Makes an async function `test(world)` a test that runs once for each thing that may strike.

    Args:
        nodes: how many servers; one behaves like a single redis-server.
        seeds: how many runs; without it, one for each call of the programs and each moment.
        kill: what dies at the calls of the programs: `"leader"`, `"node"` (the one that the
            program talks to), `"program"` (which asks), or several of them. With `"pause"`
            the program does not die, but stands still for a minute. With `()` only the seed differs.
        keeps: what a single server finds again: see `World`.
        server: the URL of a real server, for programs that are not asyncio's. Then the test is an
            ordinary function, and is given a `RealWorld`.

    Raises:
        ValueError: there is no such thing to kill, or to keep.
    """
    victims: tuple[Victim, ...] = (kill,) if isinstance(kill, str) else tuple(kill)
    for value, known in (*((one, _VICTIMS) for one in victims), (keeps, tuple(KEEPS))):
        if value not in known:
            raise ValueError(f"no such thing {value!r}; there are {', '.join(known)}")
    if server is not None:
        if {"program", "pause"} & set(victims):
            raise ValueError("of a real program only the connections are broken")
        victims = ("node",)

    def new_world(trial: Trial, *, recorded: bool) -> World | RealWorld:
        if server is not None:
            return RealWorld(server, trial.faults)
        return World(
            nodes=nodes, seed=trial.seed, keeps=keeps, faults=trial.faults, recorded=recorded
        )

    def decorate(main: Callable[..., object]) -> Callable[..., None]:
        names = list(inspect.signature(main).parameters)
        bound = 1 if names[:1] == ["self"] else 0
        if inspect.iscoroutinefunction(main) != (server is None):
            kind = "an async function" if server is None else "an ordinary function"
            raise TypeError(f"{main.__name__} is to be {kind}")

        def run(
            *instance: object, request: "pytest.FixtureRequest | None" = None, **fixtures: object
        ) -> None:
            asked = None if request is None else request.config.getoption("--leto-seeds")
            numbers = asked if asked is not None else None if seeds is None else range(seeds)

            def attempt(trial: Trial, *, recorded: bool = False) -> _Attempt:
                world = new_world(trial, recorded=recorded)
                is_heard = recorded or asked is not None
                try:
                    with nullcontext() if is_heard else _suppress_output():
                        world.run(lambda world: cast("Any", main(*instance, world, **fixtures)))
                except Exception as error:  # noqa: BLE001 - whatever a test fails with
                    return _Attempt(world, error)
                return _Attempt(world, None)

            with install_fakes() if server is None else nullcontext():
                found = search_for_failure(attempt, victims, numbers)
                if isinstance(found, Failure):
                    again = attempt(found.trial, recorded=True) if server is None else None
                    raise _annotate_error(found, again, request)
            if found.skipped and asked is None:
                warnings.warn(
                    f"{found.runs} runs are too few to kill something at each call, so this test may"
                    f" miss a fault: use seeds={found.runs + found.skipped}, or leave out seeds",
                    stacklevel=2,
                )
            if request is not None:  # shown by `pytest -rP`
                text = f"{found.runs} runs, and no harm done"
                request.node.add_report_section("call", "leto", text)

        run.__name__, run.__doc__, run.__module__ = main.__name__, main.__doc__, main.__module__
        vars(run).update(vars(main))  # pytest's marks
        keyword = inspect.Parameter.KEYWORD_ONLY
        wanted = [inspect.Parameter(name, keyword) for name in ("request", *names[bound + 1 :])]
        own = [inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)] * bound
        vars(run)["__signature__"] = inspect.Signature([*own, *wanted])
        return run

    return decorate


vars(test)["__test__"] = False  # pytest is not to take it for one


@contextmanager
def _suppress_output() -> Generator[None]:
    """What programs print and log is shown of a run that is repeated: by itself, or by a user."""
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
    failure: Failure, again: _Attempt | None, request: "pytest.FixtureRequest | None"
) -> BaseException:
    """The test's own error, with what led to it. `again` is the same run, recorded for the page."""
    found = cast("_Attempt", failure.attempt)
    assert found.error is not None, "it is a failure"
    number, shown = failure.original.number, again or found
    add_failure_note(found.error, shown.world, f"run {number}: {failure.trial}", request, number)
    if type(shown.error) is not type(found.error):
        found.error.add_note(
            "\nThe same run went otherwise when it was repeated: something has a say that no seed"
            "\ndecides, such as the order of a set of texts (which PYTHONHASHSEED=0 fixes)."
        )
    return found.error
