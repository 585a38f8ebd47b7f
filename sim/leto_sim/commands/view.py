"""`leto-sim view`: rerun a seed or scenario file, and write an HTML page that shows the run."""

from argparse import ArgumentParser, Namespace
from pathlib import Path

from leto_sim.commands import arguments as shared
from leto_sim.reports.view.document import build_document, render_page


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim view` to its parser."""
    shared.add_scenario_flags(parser)
    parser.add_argument(
        "-o",
        "--output",
        metavar="FILE",
        help="write the page to this file (default leto-run-SEED.html)",
    )


def run(arguments: Namespace) -> int:
    """Record the run, and write its page. Return 1 if a property is violated."""
    saved, level = shared.selected_scenario(arguments)
    file = Path(arguments.output or f"leto-run-{saved.scenario.seed}.html")
    shared.check_writable("--output", file)
    simulation = level.create_run(saved.scenario, traced=True)
    recording = simulation.system.record()
    result = shared.run_with_progress(simulation, saved.scenario.events_max)
    replay_command = shared.format_command_line("replay", shared.seed_or_file(arguments), arguments)
    shared.write_file(
        "--output",
        file,
        render_page(build_document(recording, result, simulation.system, replay_command)),
    )
    print(f"{file}: {len(recording.moments)} moments, {file.stat().st_size / 1e6:.1f} MB")
    if result.violation is None:
        print(shared.describe_success(saved, result))
        return 0
    print(f"VIOLATED: {result.violation.property_name}; the page opens at the violation")
    return 1
