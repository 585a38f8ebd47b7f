"""The public API for testing a program: `@world.test` runs a test while servers or programs die."""

import inspect
import warnings
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast, get_args

import attrs

from leto_sim.hosts import Host, HostWorld
from leto_sim.hosts.fakes import install_fakes
from leto_sim.hosts.kernel import TEST
from leto_sim.hosts.raft import GroupOf
from leto_sim.hosts.world import TIME_LIMIT_S, host_names
from leto_sim.programs.calls import Call, Victim
from leto_sim.programs.fault_search import Failure, Trial, search_for_failure
from leto_sim.programs.host_tests import SEEDS, HostTest
from leto_sim.programs.real_world import RealWorld
from leto_sim.programs.report import NOT_REPEATABLE, add_failure_note, suppress_output
from leto_sim.programs.servers import KEEPS
from leto_sim.programs.simulated_world import Program, World

if TYPE_CHECKING:
    import pytest

__all__ = ["Host", "HostWorld", "Program", "RealWorld", "World", "test"]

_VICTIMS: Final = get_args(Victim)

_Request: TypeAlias = "pytest.FixtureRequest | None"
_Runner: TypeAlias = Callable[[Callable[[Any], Any], _Request], None]
"""A function that runs a test, which takes only the world, as often as necessary."""


def test(
    *,
    nodes: int = 3,
    seeds: int | None = None,
    kill: Victim | Sequence[Victim] = "leader",
    keeps: str = "everysec",
    server: str | None = None,
    hosts: int | Sequence[str] | None = None,
    time_limit_s: float = TIME_LIMIT_S,
    check_raft: bool = True,
    raft_group: GroupOf | None = None,
) -> Callable[[Callable[..., object]], Callable[..., None]]:
    """Return a decorator that runs a function `test(world)` many times, with different faults.

    With `hosts`, the test gets a `HostWorld` for services of any kind, and runs once per seed.
    Otherwise it gets a `World` with Redis servers, and runs once per possible fault.

    Args:
        nodes: The number of servers. A single one behaves like a single redis-server.
        seeds: The number of runs. By default there is one for each phase of each call that the
            programs make, or 20 with `hosts`.
        kill: The victim of the faults, or several: `"leader"`, `"node"` (the server that the
            program is connected to) or `"program"` (the caller). `"pause"` suspends the program for
            a minute instead of killing it. With `()` the runs differ only in their seed.
        keeps: How much data a single server keeps in a crash; see `World`.
        server: The URL of a real server, for programs that do not use asyncio. The test must then
            be an ordinary function, and receives a `RealWorld`.
        hosts: The number of simulated hosts, or their names. It excludes `nodes`, `kill`, `keeps`
            and `server`. The test may be an ordinary or an async function.
        time_limit_s: With `hosts`, the simulated time after which a run fails.
        check_raft: With `hosts`, whether to check every `leto.raft.Node` that a program creates.
        raft_group: With `hosts`, the function that assigns nodes to Raft groups; see `HostWorld`.

    Returns:
        A decorator that turns the function into a pytest test.

    Raises:
        ValueError: An argument is invalid, or does not go with another.
    """
    victims: tuple[Victim, ...] = (kill,) if isinstance(kill, str) else tuple(kill)
    if hosts is not None:
        if (nodes, victims, keeps, server) != (3, ("leader",), "everysec", None):
            raise ValueError("hosts= cannot be combined with nodes=, kill=, keeps= or server=")
        new_world = partial(
            HostWorld,
            host_names(hosts),
            time_limit_s=time_limit_s,
            check_raft=check_raft,
            raft_group=raft_group,
        )
        seed_count = SEEDS if seeds is None else seeds
        return partial(
            _as_pytest_test,
            lambda main, request: HostTest(main, new_world, request).run(seed_count),
        )
    if (time_limit_s, check_raft, raft_group) != (TIME_LIMIT_S, True, None):
        raise ValueError("time_limit_s, check_raft and raft_group need hosts")
    return _client_test(nodes, seeds, victims, keeps, server)


vars(test)["__test__"] = False  # keep pytest from collecting the decorator as a test


def _as_pytest_test(runner: _Runner, main: Callable[..., object]) -> Callable[..., None]:
    """Turn `main(world, ...)` into a pytest test that passes it to `runner`.

    The test's signature has pytest's `request` and the fixtures of `main`, but no `world`.
    """
    parameter_names = list(inspect.signature(main).parameters)
    self_count = 1 if parameter_names[:1] == ["self"] else 0

    def run(*instance: object, request: _Request = None, **fixtures: object) -> None:
        runner(lambda world: main(*instance, world, **fixtures), request)

    run.__name__, run.__doc__, run.__module__ = main.__name__, main.__doc__, main.__module__
    vars(run).update(vars(main))  # copy pytest's marks
    keyword = inspect.Parameter.KEYWORD_ONLY
    fixture_parameters = [
        inspect.Parameter(name, keyword) for name in ("request", *parameter_names[self_count + 1 :])
    ]
    self_parameters = [
        inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    ] * self_count
    vars(run)["__signature__"] = inspect.Signature([*self_parameters, *fixture_parameters])
    return run


def _client_test(
    nodes: int, seeds: int | None, victims: Sequence[Victim], keeps: str, server: str | None
) -> Callable[[Callable[..., object]], Callable[..., None]]:
    """Validate the arguments of `test`, and return the decorator for a test of Redis clients.

    `victims` are the kinds of process to kill, and `keeps` is how much data a single server keeps
    in a crash. `server` is the URL of a real server to use instead of simulated ones; its only
    fault is a broken connection.
    """
    for value, allowed in (*((victim, _VICTIMS) for victim in victims), (keeps, tuple(KEEPS))):
        if value not in allowed:
            raise ValueError(f"invalid value {value!r}; choose from {', '.join(allowed)}")
    if server is not None:
        if {"program", "pause"} & set(victims):
            raise ValueError("with a real server, programs cannot be killed or paused")
        victims = ("node",)

    def decorate(main: Callable[..., object]) -> Callable[..., None]:
        if inspect.iscoroutinefunction(main) != (server is None):
            function_kind = "an async function" if server is None else "an ordinary function"
            raise TypeError(f"{main.__name__} must be {function_kind}")
        return _as_pytest_test(_ClientTest(nodes, seeds, victims, keeps, server).run, main)

    return decorate


@attrs.frozen
class _ClientTest:
    """The settings of a test of Redis client programs; see `test`."""

    nodes: int
    seeds: int | None
    victims: Sequence[Victim]
    keeps: str
    server: str | None

    def run(self, main: Callable[[Any], Any], request: _Request) -> None:
        """Search for a fault that makes the test fail, and raise its error with a report."""
        requested_trials = None if request is None else request.config.getoption("--leto-seeds")
        default_trials = None if self.seeds is None else range(self.seeds)

        def attempt(trial: Trial, *, recorded: bool = False) -> _Attempt:
            world = self._new_world(trial, recorded=recorded)
            try:
                with (
                    nullcontext() if recorded or requested_trials is not None else suppress_output()
                ):
                    world.run(main)
            except Exception as error:  # noqa: BLE001 - any exception is a test failure
                return _Attempt(world, error)
            return _Attempt(world, None)

        with install_fakes() if self.server is None else nullcontext():
            trial_numbers = default_trials if requested_trials is None else requested_trials
            result = search_for_failure(attempt, self.victims, trial_numbers)
            if isinstance(result, Failure):
                rerun = attempt(result.trial, recorded=True) if self.server is None else None
                raise _annotate_error(result, rerun, request)
        if result.skipped and requested_trials is None:
            warnings.warn(
                f"{result.runs} runs are too few to inject a fault at every call, so this test may"
                f" miss a fault: use seeds={result.runs + result.skipped}, or leave out seeds",
                stacklevel=3,
            )
        if request is not None:  # shown by `pytest -rP`
            request.node.add_report_section("call", "leto", f"{result.runs} runs passed")

    def _new_world(self, trial: Trial, *, recorded: bool) -> World | RealWorld:
        """Return a trial's environment: a real server if one is set, or else a simulation."""
        if self.server is not None:
            return RealWorld(self.server, trial.faults)
        return World(
            nodes=self.nodes,
            seed=trial.seed,
            keeps=self.keeps,
            faults=trial.faults,
            recorded=recorded,
        )


@attrs.frozen
class _Attempt:
    """The result of one run of a test: the environment in which it ran, and its error, if any."""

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
    assert failed.error is not None, "a failed run has an error"
    run_number, reported = failure.original.number, rerun or failed
    add_failure_note(
        failed.error, reported.world, f"run {run_number}: {failure.trial}", request, run_number
    )
    if type(reported.error) is not type(failed.error):
        failed.error.add_note(NOT_REPEATABLE)
    return failed.error
