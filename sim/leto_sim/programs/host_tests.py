"""The runner of a test on simulated machines: it runs each seed, and shrinks the first failure."""

import shlex
import warnings
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import attrs

from leto_sim.hosts import HostWorld, OutsideTheWorld, SimulationWarning, Stuck
from leto_sim.hosts.fakes import install_fakes
from leto_sim.hosts.page import RecordingJournal
from leto_sim.hosts.report import Totals, describe_run
from leto_sim.hosts.search import Outcome, Shrinker
from leto_sim.hosts.storm import Selection
from leto_sim.programs.report import NOT_REPEATABLE, suppress_output
from leto_sim.reports.artifacts import FOLDER, file_name, write_artifact
from leto_sim.reports.text import pluralize

if TYPE_CHECKING:
    import pytest

SEEDS: Final = 20
_ATTEMPTS_MAX: Final = 100
# Each attempt takes seconds, so all of them would delay the report by minutes.
_SHRINK_TIMEOUT_S: Final = 30.0


@attrs.frozen
class HostTest:
    """A test function with its arguments bound, except for the world.

    Attributes:
        new_world: `HostWorld`, with the decorator's arguments bound.
        request: pytest's request, or None if the test was called directly.
    """

    main: Callable[[HostWorld], object]
    new_world: Callable[..., HostWorld]
    request: "pytest.FixtureRequest | None"

    def run(self, seed_count: int) -> None:
        """Run the test for each seed, and raise the error of the first that fails."""
        seeds, totals = self._pytest_option("--leto-seeds", range(seed_count)), Totals()
        selection = Selection(self._pytest_option("--leto-faults", None))
        with install_fakes():
            for seed in seeds:
                outcome = self._attempt(seed, selection)
                if outcome.error is not None:
                    raise self._shrink_and_explain(outcome)
                totals.add(outcome.world)
        if selection.faults is not None:  # the user has chosen the faults, perhaps none
            totals.storms = 0
        for text in totals.warnings():
            warnings.warn(text, SimulationWarning, stacklevel=4)
        if self.request is not None:  # shown by `pytest -rP`
            self.request.node.add_report_section("call", "leto", str(totals))

    def _attempt(self, seed: int, selection: Selection, *, recorded: bool = False) -> Outcome:
        """Run the test once with the faults in `selection`, and return its world and any error.

        A `recorded` run keeps a timeline for the HTML report, and shows the programs' output.
        `pytest.fail` counts as an error, but a pytest timeout or Ctrl-C is raised.
        """
        world = self.new_world(seed=seed, selection=selection, recorded=recorded)
        shows_output = recorded or self._pytest_option("--capture", "") == "no"
        try:
            with nullcontext() if shows_output else suppress_output():
                world.run(self.main)
        except BaseException as error:
            is_pytest_fail = type(error).__name__ == "Failed" and "Timeout" not in str(error)
            if not isinstance(error, Exception) and not is_pytest_fail:
                raise
            return Outcome(world, error)
        return Outcome(world, None)

    def _shrink_and_explain(self, failed: Outcome) -> BaseException:
        """Shrink a failed run to the faults that it needs; return its error with a report attached.

        The smallest run is repeated with recording, which checks that it is deterministic and gives
        an HTML page. In the report, "again" labels the command that repeats the run, and "view" the
        page. A storm is a period of random faults.
        """
        seed, fault_count = failed.world.seed, len(failed.world.storms.injected)
        assert failed.error is not None, "a failed run has an error"
        if isinstance(failed.error, OutsideTheWorld | Stuck):  # no fault is to blame
            failed.error.add_note(f"rerun       {self._replay_command(failed.world)}")
            return failed.error
        shrinker = Shrinker(
            failed,
            partial(self._attempt, seed),
            self._pytest_option("--leto-attempts", _ATTEMPTS_MAX),
            self._pytest_option("--leto-shrink", _SHRINK_TIMEOUT_S),
        )
        shrinker.shrink()
        best = shrinker.best
        rerun = self._attempt(seed, best.world.selection, recorded=True)
        assert best.error is not None, "shrinking keeps the failure"
        headline = f"seed {seed}"
        if fault_count:
            needed_fault_count = len(best.world.storms.injected)
            headline += f": fails with {needed_fault_count} of the storm's {pluralize(fault_count, 'fault')}"
            headline += "" if shrinker.is_complete else "; shrinking reached its limit"
        replay_command = self._replay_command(best.world)
        lines = [headline, "", *describe_run(best.world), f"rerun       {replay_command}"]
        if (rerun.signature, rerun.world.now_us) != (best.signature, best.world.now_us):
            lines.append(NOT_REPEATABLE)
        elif self.request is not None and isinstance(rerun.world.journal, RecordingJournal):
            path = self.request.config.rootpath / FOLDER / file_name(self.request.node.nodeid)
            page = rerun.world.journal.render(best.error, replay_command)
            lines.append(f"view        {write_artifact(path.with_name(f'{path.name}.html'), page)}")
        best.error.add_note("\n".join(lines))
        return best.error

    def _replay_command(self, world: HostWorld) -> str:
        """Return the command that repeats a run."""
        test_id = "" if self.request is None else f" {shlex.quote(self.request.node.nodeid)}"
        command = f"pytest{test_id} --leto-seeds {world.seed}..{world.seed}"
        if world.selection.faults is None:
            return command
        return f"{command} --leto-faults {','.join(map(str, world.storms.injected)) or 'none'}"

    def _pytest_option(self, flag: str, default: Any) -> Any:  # noqa: ANN401 - as pytest has parsed it
        """Return the value of a pytest command-line option, or `default` if it is not set."""
        value = None if self.request is None else self.request.config.getoption(flag, None)
        return default if value is None else value
