"""`leto-sim replay`: rerun a seed or scenario file, and print its last events and node states."""

from argparse import ArgumentParser, Namespace
from collections.abc import Iterable

from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.commands.summary import describe_tested
from leto_sim.reports.text import format_commands, render_replay
from leto_sim.runs.run import Run


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim replay` to its parser."""
    shared.add_scenario_flags(parser)
    shared.add_count_flag(parser, "--until", "stop after this event", metavar="EVENT")
    parser.add_argument(
        "--node",
        action="append",
        default=[],
        metavar="NAME",
        help="print the state of this node (repeatable)",
    )
    shared.add_count_flag(parser, "--lines", "how many of the last events to print", 30)


def run(arguments: Namespace) -> int:
    """Replay the scenario, up to `--until` if given. Return 1 if a property is violated."""
    saved, level = shared.selected_scenario(arguments)
    simulation = level.create_run(saved.scenario, traced=True)
    simulation.journal.halt_at = last_event = arguments.until
    simulation.journal.last_events_max = arguments.lines
    result = shared.run_with_progress(simulation, saved.scenario.events_max)
    node_lines = list(_describe_nodes(simulation, arguments.node))
    columns = shared.terminal_columns()
    print(render_replay(result, lines=arguments.lines, columns=columns))
    if result.violation is not None:
        print("", *format_commands(**shared.format_debug_commands(arguments)), sep="\n")
    elif last_event is not None and result.events >= last_event:
        print(f"stopped after event {result.events}; no violation so far")
    else:
        tested = describe_tested(level, saved.scenario, simulation.journal.fault_counts, columns)
        print(*tested, sep="\n")
        print(shared.describe_success(saved, result))
    for line in node_lines:
        print(line)
    return 0 if result.violation is None else 1


def _describe_nodes(simulation: Run, names: Iterable[str]) -> Iterable[str]:
    """Yield the lines that describe the state of each named node."""
    descriptions = simulation.system.describe_nodes()
    for name in names:
        if name not in descriptions:
            raise CommandLineError(
                f"there is no node {name}; the nodes are {', '.join(descriptions)}"
            )
        yield ""
        yield name
        yield from (f"  {line}" for line in descriptions[name])
