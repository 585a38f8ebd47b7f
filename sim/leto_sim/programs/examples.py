"""The runs of a test for one example of Hypothesis's `@given`.

Hypothesis expects a quick test that runs once, in the calling thread. A simulated test is slow, has
threads of its own, and is repeated while Leto shrinks its faults. Hypothesis has no public
interface for that, so this module uses its internals, as `api.hypothesis_settings` does.
"""

import threading
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random
from typing import Any, Final
from unittest.mock import patch

from hypothesis import HealthCheck, _settings, control, reporting, settings
from hypothesis.errors import HypothesisException
from hypothesis.internal.conjecture.data import ConjectureData

from leto_sim.api.hypothesis_settings import adapt_calling_test
from leto_sim.hosts.fakes.fake import call_real
from leto_sim.hosts.process import current_process

_SEED_BYTES: Final = 3  # Hypothesis draws bytes evenly, but repeats small integers
_PRIMITIVE_DRAWS: Final = ("boolean", "bytes", "float", "integer", "string")


def allow_fixtures(test: Callable[..., object]) -> None:
    """Keep Hypothesis from rejecting the fixtures of a test that sets them up for each run."""
    given = vars(test)["_hypothesis_internal_use_settings"]
    # Unless both are suppressed, Hypothesis sets the fixtures up itself, to look at them.
    checks = HealthCheck.function_scoped_fixture, HealthCheck.differing_executors
    vars(test)["_hypothesis_internal_use_settings"] = settings(
        given, suppress_health_check=[*given.suppress_health_check, *checks]
    )


class _SharedWithTest(threading.local):
    """A thread-local value that the test's threads inherit.

    Programs do not, because they import the test's module, and `@given` must not be nested.
    """

    def __init__(self, value: object) -> None:
        process = current_process()
        if process is None or process.modules is None:
            self.value = value


class Example:
    """The example that Hypothesis is running.

    Attributes:
        seed: The seed that Hypothesis has drawn; None for an `@example`, which cannot draw.
        is_final: Whether Hypothesis will report a failure, because it has finished shrinking.
    """

    def __init__(self) -> None:
        context = control.current_build_context()
        self._data, self.is_final = context.data, context.is_final
        self.seed: int | None = None
        if self._data.max_choices != 0:
            self.seed = int.from_bytes(self._data.draw_bytes(_SEED_BYTES, _SEED_BYTES))
        self._choices: dict[int, tuple[Any, ...]] = {}  # what each seed's first run has drawn

    @contextmanager
    def simulating(self) -> Generator[None]:
        """Let the test's threads use the example within the block, which has no deadline."""
        adapt_calling_test()
        draw = self._data.draw
        variables = control._current_build_context, reporting.reporter, _settings.default_variable  # noqa: SLF001
        with ExitStack() as stack:
            for variable in variables:  # each keeps its value in a `threading.local`
                shared = _SharedWithTest(variable.value)
                stack.enter_context(patch.object(variable, "data", shared))
            # Hypothesis reads the clock and fills caches, which must not affect the run.
            stack.enter_context(patch.object(self._data, "draw", partial(call_real, draw)))
            yield

    def run(self, seed: int, simulate: Callable[[], BaseException | None]) -> BaseException | None:
        """Call `simulate`, and return its error. Each run of a seed draws the same values."""
        if seed not in self._choices:
            start = len(self._data.choices)
            error = simulate()
            if isinstance(error, HypothesisException):  # such as that of `assume`
                raise error
            self._choices[seed] = self._data.choices[start:]
            return error
        replay = ConjectureData(prefix=self._choices[seed], random=Random(seed))
        draws = {f"draw_{kind}": getattr(replay, f"draw_{kind}") for kind in _PRIMITIVE_DRAWS}
        with (
            patch.multiple(self._data, target_observations={}, **draws),
            patch.object(reporting.reporter, "data", _SharedWithTest(lambda _note: None)),
        ):
            return simulate()
