"""`leto-sim shrink`: makes a failing seed or scenario file small.

Ctrl-C ends the search with what it has found.
"""

import time
from argparse import ArgumentParser, Namespace
from math import inf

import attrs

from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.pytest_files import render_pytest_file
from leto_sim.scenario import AnyScenario
from leto_sim.scenario_files import write_scenario
from leto_sim.shrinking import shrink


def add_flags(parser: ArgumentParser) -> None:
    shared.add_scenario_flags(parser)
    shared.add_time_flag(parser)
    shared.add_count_flag(parser, "--attempts", "stop after this many runs", 2_000)
    shared.add_path_flag(parser, "--output", "write the scenario to this file")
    shared.add_path_flag(parser, "--pytest", "write a failing test to this file")


def run(arguments: Namespace) -> int:
    shared.check_writable("--output", arguments.output)
    shared.check_writable("--pytest", arguments.pytest)
    saved, level = shared.selected_scenario(arguments)
    result = shared.run_with_progress(level.create_run(saved.scenario), saved.scenario.events_max)
    if result.violation is None:
        raise CommandLineError(f"nothing to shrink: {shared.describe_success(saved)}")
    give_up_at = time.monotonic() + (arguments.time or inf)
    with shared.progress_bar(arguments.attempts, "attempt") as bar:

        def show(best: AnyScenario) -> None:
            size = f"{best.nodes} nodes, {len(best.plan)} faults, {best.events_max} events"
            bar.set_postfix_str(size, refresh=False)
            bar.update()

        shrunk = shrink(
            level,
            saved.scenario,
            result.violation.property_name,
            result=result,
            is_over=lambda attempts: (
                attempts >= arguments.attempts or time.monotonic() >= give_up_at
            ),
            on_attempt=show,
        )
    small = attrs.evolve(saved, scenario=shrunk.scenario, violates=result.violation.property_name)
    print(write_scenario(small), end="")
    print(f"# {shrunk.result.events} events; {shrunk.summary}")
    if arguments.output is not None:
        shared.write_file("--output", arguments.output, write_scenario(small))
        print(f"# leto-sim replay {arguments.output}")
        if not shrunk.is_done:
            print(f"# to go on: leto-sim shrink {arguments.output} --output {arguments.output}")
    if arguments.pytest is not None:
        shared.write_file("--pytest", arguments.pytest, render_pytest_file(small))
        print(f"# pytest {arguments.pytest}")
    return 1
