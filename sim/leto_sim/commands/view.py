"""`leto-sim view`: runs a seed or a scenario file again, and writes a page to look at it."""

from argparse import ArgumentParser, Namespace
from pathlib import Path

from leto_sim.commands import arguments as shared
from leto_sim.view.document import build_document, render_page


def add_flags(parser: ArgumentParser) -> None:
    shared.add_scenario_flags(parser)
    parser.add_argument(
        "-o",
        "--output",
        metavar="FILE",
        help="write the page to this file (default leto-run-SEED.html)",
    )


def run(arguments: Namespace) -> int:
    saved, level = shared.selected_scenario(arguments)
    file = Path(arguments.output or f"leto-run-{saved.scenario.seed}.html")
    shared.check_writable("--output", file)
    course = level.create_run(saved.scenario, traced=True)
    recording = course.record()
    result = shared.run_with_progress(course, saved.scenario.events_max)
    replay = shared.format_command_line("replay", arguments.scenario, arguments)
    shared.write_file(
        "--output", file, render_page(build_document(recording, result, course, replay))
    )
    print(f"{file}: {len(recording.moments)} moments, {file.stat().st_size / 1e6:.1f} MB")
    if result.violation is None:
        print(shared.describe_success(saved))
        return 0
    print(f"VIOLATED: {result.violation.property_name}; the page opens there")
    return 1
