"""The parameters of a simulated test: pytest's fixtures, default values, and the world."""

import inspect
from annotationlib import Format
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import ExitStack
from typing import Any, TypeAlias

import attrs
lazy import pytest

from leto_sim.hosts.frames import is_installed
from leto_sim.hosts.isolation.marshalling import SCALAR_TYPES
lazy from leto_sim.programs.examples import allow_fixtures

Request: TypeAlias = "pytest.FixtureRequest | None"
_FRESH = sentinel("_FRESH")  # stands for a fixture until a run sets it up


@attrs.frozen
class BoundTest:
    """A test function with all its arguments, except for the world.

    Attributes:
        arguments: The values from pytest, Hypothesis or the caller, by their names.
        request: pytest's request, or None if the test was called directly.
    """

    _main: Callable[..., object]
    _instance: tuple[object, ...]
    arguments: Mapping[str, object]
    _generated: Collection[str]
    request: Request

    def __call__(self, world: object) -> object:
        """Call the test. Fresh fixtures are set up here, so that their threads are simulated."""
        with ExitStack() as stack:
            arguments = dict(self.arguments)
            for name in self._generated:
                arguments[name] = _copy_containers(arguments[name])
            if fresh := [name for name, value in arguments.items() if value is _FRESH]:
                assert self.request is not None, "only pytest leaves fixtures to the run"
                stack.callback(_tear_down, self.request, set(_active_fixtures(self.request)))
                arguments |= {name: self.request.getfixturevalue(name) for name in fresh}
            result = self._main(*self._instance, world, **arguments)
            if fresh and inspect.iscoroutine(result):
                return _await_within(stack.pop_all(), result)
            return result

    @property
    def fresh_fixture_count(self) -> int:
        """The number of fixtures that each run sets up, including those that others request."""
        if self.request is None:
            return 0
        item = self.request.node
        return sum(
            value is _FRESH and not _is_parameter(item._fixtureinfo.name2fixturedefs[name][-1])  # noqa: SLF001
            for name, value in item.funcargs.items()
        )

    def has_own_fixture(self, name: str) -> bool:
        """Return whether the user or pytest itself, and not a plugin, defines this fixture."""
        if self.request is None:
            return False
        definitions = self.request._fixturemanager.getfixturedefs(name, self.request.node) or ()  # noqa: SLF001
        return any(
            each.func.__module__.startswith("_pytest.")
            or not is_installed(inspect.getfile(each.func))
            for each in definitions
        )

    def describe_shared_fixtures(self) -> Iterator[str]:
        """Yield a line that names the fixtures through which one run can affect the next."""
        if self.request is None:
            return
        active = _active_fixtures(self.request)
        shared = [
            name
            for name, value in self.arguments.items()
            if name in active
            and not _is_parameter(active[name])
            and type(value) not in SCALAR_TYPES
        ]
        if shared:
            yield (
                f"caution     all runs share the fixture {', '.join(shared)}, whose threads are not"
                " simulated; see fresh_fixtures=True"
            )


def as_pytest_test(
    main: Callable[..., object], search: Callable[[BoundTest], None], *, fresh_fixtures: bool
) -> Callable[..., None]:
    """Turn `main(world, ...)` into a test with `request` in place of the world."""
    parameters = list(signature_of(main).parameters.values())
    self_names = [parameter.name for parameter in parameters[:1] if parameter.name == "self"]
    others = {
        parameter.name: parameter
        for parameter in parameters[len(self_names) + 1 :]
        if parameter.kind not in {parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD}
    }
    # `@given` fills parameters from the right, and rejects keyword-only ones and default values.
    names = list(dict.fromkeys([*self_names, "request", *others]))

    def test(*positional: Any, **named: Any) -> None:  # noqa: ANN401
        named |= zip(names, positional, strict=False)
        instance = tuple(map(named.pop, self_names))
        request = named.get("request") if "request" in others else named.pop("request", None)
        if request and ("tmp_path_factory" in request.fixturenames or "request" in others):
            # During a run, pytest would put it into the world's temporary directory, or would fail
            # to replace the files of its earlier sessions.
            request.getfixturevalue("tmp_path_factory").getbasetemp()
        has_given = request is not None and hasattr(
            getattr(request, "function", None), "hypothesis"
        )
        generated = named.keys() - request.fixturenames if request and has_given else set()
        search(BoundTest(main, instance, named, generated, request))

    def preset_arguments(item: "pytest.Function") -> None:
        """Keep pytest from setting up the fresh fixtures, and those that do not exist."""
        fixtures = item._fixtureinfo.name2fixturedefs  # noqa: SLF001
        for name, parameter in others.items():
            if parameter.default is not parameter.empty and name not in {*fixtures, "request"}:
                item.funcargs[name] = parameter.default
        pending = list(others) if fresh_fixtures else []
        for name in pending:
            if name in fixtures.keys() - item.funcargs and fixtures[name][-1].scope == "function":
                item.funcargs[name] = _FRESH
                pending.extend(fixtures[name][-1].argnames)
        if fresh_fixtures and hasattr(item.function, "hypothesis"):
            allow_fixtures(item.function)

    test.__name__, test.__doc__, test.__module__ = main.__name__, main.__doc__, main.__module__
    test.__annotations__ = {n: p.annotation for n, p in others.items() if p.annotation != p.empty}
    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    vars(test).update(
        vars(main),  # pytest's marks
        __signature__=inspect.Signature([inspect.Parameter(name, kind) for name in names]),
        leto_preset_arguments=preset_arguments,
    )
    return test


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return a signature, even if an annotation has a name that only type checkers import."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def _copy_containers(value: Any) -> object:  # noqa: ANN401
    """Copy nested built-in containers, so that a run can be repeated after it has changed them."""
    if type(value) is dict:
        return {key: _copy_containers(item) for key, item in value.items()}
    if type(value) in {list, set, tuple}:
        return type(value)(map(_copy_containers, value))
    return value


async def _await_within(stack: ExitStack, test: Awaitable[object]) -> object:
    with stack:
        return await test


def _is_parameter(fixture: Any) -> bool:  # noqa: ANN401 - pytest 7 does not export its class
    """Return whether pytest has defined a fixture only to pass a value of `parametrize`."""
    return bool(fixture.func.__name__ == "get_direct_param_fixture_func")


def _active_fixtures(request: "pytest.FixtureRequest") -> dict[str, Any]:
    return request._fixture_defs  # noqa: SLF001 - pytest has no public way to repeat a fixture


def _tear_down(request: "pytest.FixtureRequest", kept: set[str]) -> None:
    """Finalize the fixtures that a run has set up, in reverse order, and forget them."""
    active, stash = _active_fixtures(request), request.node.stash._storage  # noqa: SLF001
    with ExitStack() as stack:
        stack.callback(stash.update, dict(stash))  # `tmp_path` deletes an entry that it needs
        for name in [name for name in active if name not in kept]:
            if active[name].scope == "function":
                stack.callback(active.pop(name).finish, request)
                # pytest 7 would take the next setup for a recursion.
                getattr(request, "_arg2index", {}).pop(name, None)
