"""What a failed test shows of its simulated run, and the files that show more.

The scenario is on disk and named on the screen before the run is made small: whatever ends
that (Ctrl-C, a time limit, the end of the process), the failure is not lost.
"""

import os
import time
from collections.abc import Callable
from functools import partial
from math import inf
from pathlib import Path

import attrs

from leto_sim.levels import level_of
from leto_sim.pytest_plugin import write_artifact
from leto_sim.result import SimulationFailed
from leto_sim.scenario_files import SystemNotFound, make_saved_scenario, write_scenario
from leto_sim.shrinking import shrink
from leto_sim.simulated_cluster import SimulatedCluster
from leto_sim.simulation import SimulatedResult
from leto_sim.text_report import render
from leto_sim.view.document import build_document, render_page


@attrs.define(kw_only=True)
class FailureReport:
    path: Path  # of the files, without their suffixes
    rerun_command: str = ""  # the command that repeats the test
    print_now: Callable[[str], object] = lambda _: (
        None
    )  # prints at once, before the run is made small
    attempts_max: int = 100  # to make the run smaller
    shrink_s: float = inf
    ended_by: BaseException | None = None  # what ended the search for a smaller run, if anything
    notice: str = ""  # what was told at once

    def describe(self, error: BaseException, cluster: SimulatedCluster | None) -> str | None:
        """What there is to say; None if the failure has nothing to do with a simulated run."""
        result = error.result if isinstance(error, SimulationFailed) else None
        if isinstance(error, SimulationFailed) and isinstance(result, SimulatedResult):
            return self._describe_scenario(error, result)
        if cluster is None:
            return None if result is None else render(result)
        # Only the test can do again what it has done by its own calls.
        result = result or cluster.result
        page = cluster.page(result)
        view = "" if page is None else f"\n{_format_line('view', self._write(page, '.html'))}"
        return render(result) + view

    def _describe_scenario(self, error: SimulationFailed, result: SimulatedResult) -> str:
        keep = partial(make_saved_scenario, rerun_command=self.rerun_command)
        violates = error.violation.property_name
        saved = keep(result.scenario, result.parts, violates=violates)
        file = self._write(write_scenario(saved), ".toml")
        self.notice = f"VIOLATED: {saved.violates}\n{_format_line('scenario', file)}"
        limit = f"in {self.attempts_max} attempts at most; Ctrl-C ends that"
        self.print_now(f"{self.notice}\nIt is made small now, {limit}.")
        result = _find_earliest_violation(result)
        assert result.violation is not None, "there is something to keep"
        level = level_of(result.scenario).with_system(result.parts)
        end = time.monotonic() + self.shrink_s
        shrunk = shrink(
            level,
            result.scenario,
            result.violation.property_name,
            result=result,
            is_over=lambda attempts: attempts >= self.attempts_max or time.monotonic() >= end,
        )
        self.ended_by = shrunk.ended_by
        violates = result.violation.property_name
        saved = keep(shrunk.scenario, result.parts, violates=violates)
        text = write_scenario(saved)
        self._write(text, ".toml")
        replay = f"leto-sim replay {file}"
        smaller = "" if shrunk.is_done else f"leto-sim shrink {file} --output {file}"
        try:
            saved.find_level()
        except SystemNotFound:
            replay = smaller = ""
        run = level.create_run(shrunk.scenario, traced=True)
        recording, smallest = run.record(), run.run()
        assert smallest.violation is not None, "the same scenario leads to the same"
        error.set_message(smallest.violation, f"event {smallest.violation.event} of the run below")
        page = self._write(render_page(build_document(recording, smallest, run, replay)), ".html")
        files = f"{_format_line('view', page)}\n{_format_line('scenario', file)}"
        told = f"{render(smallest, replay, shrink=smaller)}\n{files}\n{_format_line('shrunk', shrunk.summary)}"
        # One screen is enough if the file with the whole text is kept; in CI it is not.
        is_kept = Path(file).is_file() and "CI" not in os.environ
        return told if is_kept else f"{told}\n\n{text}"

    def _write(self, text: str, suffix: str) -> str:
        return write_artifact(self.path.with_name(self.path.name + suffix), text)


def _format_line(title: str, text: str) -> str:
    return f"{title:<12}{text}"


def _find_earliest_violation(result: SimulatedResult) -> SimulatedResult:
    """Repeat the run, and compare contents after each command: they may have differed earlier."""
    parts = attrs.evolve(result.parts, compares_every_content=True)
    found = level_of(result.scenario).with_system(parts).create_run(result.scenario).run()
    is_found = found.violation is not None
    return SimulatedResult.of(found, result.scenario, parts) if is_found else result
