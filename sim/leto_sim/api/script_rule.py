"""The scripts for `ClusterStateMachine.propose_script`: how Hypothesis draws and prints them."""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

from hypothesis.control import current_build_context

from leto_sim.api.machine_check.classes import as_class_factory
from leto_sim.api.machine_check.report import notation_of, reporting_hangs
from leto_sim.api.machine_check.script_failures import as_outcome, explain_failure
from leto_sim.api.machine_check.scripts import Scripts
from leto_sim.workloads.classes import AnyFactory
from leto_sim.workloads.references import decode_step

_SCRIPTS: Final = 20
_KEPT_FRACTION: Final = 0.97  # of the calls and pauses; shrinking removes the others too


class DrawnScript(list[bytes | int]):
    """Calls with the pauses between them, which Hypothesis prints as code."""

    def __init__(self, machine: AnyFactory) -> None:
        super().__init__()
        self._machine = machine

    def _repr_pretty_(self, printer: Any, _is_cycle: bool) -> None:  # noqa: ANN401, FBT001 - Hypothesis's protocol
        notation = notation_of(self._machine)
        items = [
            str(item) if isinstance(item, int) else f"state.cluster.calls.{notation.call(item)}"
            for item in self
        ]
        printer.text("".join(["[", *(f"\n    {item}," for item in items), "\n]" if items else "]"]))


@lru_cache(maxsize=8)
def write_scripts(machine: AnyFactory, *, advances_time: bool) -> Scripts | None:
    """Return the scripts for all examples of a test; None if the machine is no `Machine`."""
    if (factory := as_class_factory(machine)) is None:
        return None
    scripts = Scripts(factory, _SCRIPTS, advances_time=advances_time)
    list(scripts)  # now, because Hypothesis objects to a slow draw
    return scripts


@lru_cache(maxsize=8)  # each example raises it
def explain_scripts(machine: AnyFactory, scripts: Scripts) -> BaseException | None:
    """Return the error for a failure that has occurred while the scripts were written, if any."""
    failure = scripts.tally.failure
    with reporting_hangs(machine):
        return None if failure is None else explain_failure(as_outcome(machine, failure))


def forget_scripts() -> None:
    """Explore each class again, because the next test may have patched what its commands use."""
    write_scripts.cache_clear()
    explain_scripts.cache_clear()


def thin_out(machine: AnyFactory, steps: Sequence[bytes]) -> DrawnScript:
    """Let Hypothesis choose most of the calls and pauses of a script."""
    script, data = DrawnScript(machine), current_build_context().data
    for step in steps:
        for item in decode_step(step).wait_ms, step:
            if item and data.draw_boolean(_KEPT_FRACTION):
                script.append(item)
    return script
