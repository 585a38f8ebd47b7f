"""Cases from Hypothesis's strategies: drawn arguments, and earlier calls that vary the state."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import hypothesis
from hypothesis import strategies as st
from hypothesis.control import _current_build_context, current_build_context
from hypothesis.core import encode_failure
from hypothesis.errors import DidNotReproduce

from leto_sim.class_check.calls import Call, is_strategy, to_call

_EARLIER_CALLS_MAX: Final = 4


@_current_build_context.with_value(None)  # or Hypothesis rejects a caller with its own `@given`
def try_generated_cases(
    calls: Sequence[tuple[str | None, object]],
    try_case: Callable[[Sequence[Call], Sequence[Call], str], None],
    *,
    call_count: int,
    examples: int,
    only: str | None,
) -> None:
    """Call `try_case` with calls, earlier calls, and a key; raise the simplest case's error.

    Args:
        calls: Each call as the user has given it, with its name if it has one.
        try_case: Raises an exception if the case fails.
        call_count: The number of calls in a case.
        examples: The number of cases.
        only: The key of the one case to try.
    """
    call = st.one_of(
        [_strategy_of(given).map(partial(to_call, name=name)) for name, given in calls]
    )

    @hypothesis.settings(
        max_examples=examples,
        deadline=None,
        derandomize=True,
        database=None,
        print_blob=False,
        phases=[hypothesis.Phase.generate, hypothesis.Phase.shrink],
        report_multiple_bugs=False,
        suppress_health_check=list(hypothesis.HealthCheck),
        verbosity=hypothesis.Verbosity.quiet,
    )
    @hypothesis.given(st.tuples(*[call] * call_count), st.lists(call, max_size=_EARLIER_CALLS_MAX))
    def test(chosen: Sequence[Call], earlier: Sequence[Call]) -> None:
        try_case(chosen, earlier, encode_failure(current_build_context().data.choices).decode())

    if only is None:
        test()
    else:
        with suppress(DidNotReproduce):
            hypothesis.reproduce_failure(hypothesis.__version__, only.encode())(test)()


def _strategy_of(given: Any) -> st.SearchStrategy[object]:  # noqa: ANN401 - a call in any form
    if type(given) is tuple:
        return st.tuples(*map(_strategy_of, given))
    strategy: st.SearchStrategy[object] = given if is_strategy(given) else st.just(given)
    return strategy
