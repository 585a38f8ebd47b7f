"""`leto-sim run`: simulate one seed, and check every property."""

import json
import sys
from argparse import ArgumentParser, Namespace

from leto_sim.commands import arguments as shared
from leto_sim.commands.summary import describe_tested
from leto_sim.reports.text import render


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim run` to its parser."""
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "scenario",
        nargs="?",
        type=shared.parse_seed,
        metavar="SEED",
        help="the number from which all random choices of the run are derived",
    )
    source.add_argument("--seed", type=shared.parse_seed, metavar="N", help=shared.SEED_FLAG_HELP)
    shared.add_size_flags(parser)
    shared.add_path_flag(parser, "--history", "write the clients' operations to this file")
    parser.add_argument("--json", action="store_true", help="print a JSON object")


def run(arguments: Namespace) -> int:
    """Simulate the seed, and print the result. A failing seed is rerun to trace its last events."""
    saved, level = shared.selected_scenario(arguments)
    scenario = saved.scenario
    shared.check_writable("--history", arguments.history)
    simulation = level.create_run(scenario)
    result = shared.run_with_progress(simulation, arguments.events)
    if arguments.history is not None:
        text = "".join(f"{line}\n" for line in simulation.system.history_lines())
        if not text:
            print("--history: this run has no operations for lincheck", file=sys.stderr)
        shared.write_file("--history", arguments.history, text)
    if result.violation is not None:
        result = shared.run_with_progress(level.create_run(scenario, traced=True), arguments.events)
    if arguments.json:
        print(json.dumps(result.as_json()))
    else:
        commands, columns = shared.format_debug_commands(arguments), shared.terminal_columns()
        print(
            render(
                result,
                commands["replay"],
                commands["view"],
                shrink=commands["shrink"],
                tested=describe_tested(level, scenario, simulation.journal.fault_counts, columns),
                columns=columns,
            )
        )
    return 0 if result.violation is None else 1
