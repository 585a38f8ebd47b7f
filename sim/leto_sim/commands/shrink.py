"""`leto-sim shrink`: minimize a failing seed or scenario file.

Ctrl-C stops the search, and prints the smallest scenario found so far.
"""

from argparse import ArgumentParser, Namespace
from math import inf
from typing import Final

import attrs

from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.pytest_files import render_pytest_file
from leto_sim.scenario_files import write_scenario
from leto_sim.search.scenarios import ScenarioTest, outcome_of
from leto_sim.search.shrinking import Budget, shrink
from leto_sim.world.scenario import AnyScenario

_DEFAULT_ATTEMPTS: Final = 2_000
_DEFAULT_TIME_S: Final = 120  # applies only if neither limit is given


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim shrink` to its parser."""
    shared.add_scenario_flags(parser)
    shared.add_time_flag(parser)
    defaults = (
        f"default {_DEFAULT_ATTEMPTS}; if you pass neither --attempts nor --time, shrinking also"
        f" stops after {_DEFAULT_TIME_S}s"
    )
    shared.add_count_flag(parser, "--attempts", f"stop after this many runs ({defaults})")
    shared.add_path_flag(parser, "--output", "write the scenario to this file")
    shared.add_path_flag(parser, "--pytest", "write a failing test to this file")


def run(arguments: Namespace) -> int:
    """Shrink the scenario, then print and save it. Return 1, because it still fails."""
    shared.check_writable("--output", arguments.output)
    shared.check_writable("--pytest", arguments.pytest)
    saved, level = shared.selected_scenario(arguments)
    result = shared.run_with_progress(level.create_run(saved.scenario), saved.scenario.events_max)
    if result.violation is None:
        raise CommandLineError(f"nothing to shrink: {shared.describe_success(saved, result)}")
    attempts_max = arguments.attempts or _DEFAULT_ATTEMPTS
    time_s = arguments.time or (inf if arguments.attempts else _DEFAULT_TIME_S)
    with shared.progress_bar(attempts_max, "attempt") as bar:

        def show_progress(best: AnyScenario) -> None:
            size = f"{best.nodes} nodes, {len(best.plan)} faults"
            bar.set_postfix_str(size, refresh=False)
            bar.update()

        failed = outcome_of(saved.scenario, result)
        shrunk = shrink(ScenarioTest(level), failed, Budget(attempts_max, time_s), show_progress)
    smallest = attrs.evolve(
        saved, scenario=shrunk.smallest.case, violates=result.violation.property_name
    )
    print(write_scenario(smallest), end="")
    print(f"# fails after {shrunk.smallest.run.result.events} events; {shrunk.summary}")
    if arguments.output is not None:
        shared.write_file("--output", arguments.output, write_scenario(smallest))
        print(f"# leto-sim replay {arguments.output}")
        if not shrunk.is_done:
            print(
                f"# to shrink further: leto-sim shrink {arguments.output} --output {arguments.output}"
            )
    if arguments.pytest is not None:
        shared.write_file("--pytest", arguments.pytest, render_pytest_file(smallest))
        print(f"# pytest {arguments.pytest}")
    return 1
