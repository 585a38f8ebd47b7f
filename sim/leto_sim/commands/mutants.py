"""`leto-sim mutants`: plant bugs in a copy of the source, and search for them.

It reports which property of the simulator catches each one, and how fast.

The exit code is 1 if a bug of the catalog survives although it is not marked so, or is killed in a
way that its file does not accept. Mechanical mutations may survive.
"""

import json
import math
import sys
import time
from argparse import ArgumentParser, Namespace
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Final

import attrs

from leto.platforms import require_posix

require_posix("Planting bugs")

# ruff: noqa: E402 - these modules cannot be imported on Windows
from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.search.mutants.catalog import Mutant, MutantCatalog, MutantError, read_catalog
from leto_sim.search.mutants.mechanical import draw_mutants
from leto_sim.search.mutants.runner import MutantOutcome, run_mutant
from leto_sim.search.mutants.seed_search import SearchResult
from leto_sim.world.result import JsonObject

EXIT_INTERRUPTED: Final = 130
MATRIX_BEGIN: Final = "<!-- the kill matrix begins -->"
MATRIX_END: Final = "<!-- the kill matrix ends -->"
DEFAULT_SETTINGS_PATH = Path("tests", "mutants", "settings.toml")
_TABLE_HEADER: Final = """\
| Id | Planted bug | Level | In | Killed by | Expected | Seeds | CPU s | Replay, with the bug |
| --- | --- | --- | --- | --- | --- | --- | --- | --- |"""
_FOUND, _UNNOTICED, _UNREACHED = _VERDICTS = ("found", "reached but unnoticed", "never reached")
_MECHANICAL_SECONDS: Final = 15.0


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim mutants` to its parser."""
    add = parser.add_argument
    add("--only", nargs="+", metavar="ID", help="test only these bugs, given by id or name")
    add("--level", metavar="LEVEL", help="test only the bugs of this simulation level")
    shared.add_path_flag(
        parser, "--directory", "the folder that contains the planted bugs", "FOLDER"
    )
    shared.add_count_flag(parser, "--draw", "test this many random mechanical mutations instead")
    add(
        "--from",
        dest="paths",
        nargs="+",
        metavar="PATH",
        help="draw from these folders or files, such as leto/server (default: all packages)",
    )
    shared.add_count_flag(parser, "--draw-seed", "the seed that selects the mutations (default 1)")
    shared.add_time_flag(parser)
    add(
        "--time-each",
        type=shared.parse_duration,
        metavar="T",
        help="use at most this much processor time for each bug (with --draw: 15s by default)",
    )
    shared.add_count_flag(parser, "--jobs", "how many searches to run at once", 1)
    shared.add_executor_flag(parser)
    shared.add_count_flag(parser, "--seeds", "try at most this many seeds for each bug")
    shared.add_path_flag(
        parser, "--seeds-from", "first try the failing seeds of this earlier --json report"
    )
    add(
        "--without-asserts",
        action="store_true",
        help="disable assertions in the mutated code",
    )
    add("--list", action="store_true", help="only list the bugs")
    shared.add_json_flag(parser)
    shared.add_path_flag(parser, "--markdown", "update the table of results in this Markdown file")


def run(arguments: Namespace) -> int:
    """List or run the selected mutants, and return the exit code."""
    try:
        catalog = read_catalog(arguments.directory or _find_mutants_directory(Path.cwd()))
        mutants = _select_mutants(_list_mutants(catalog, arguments), arguments)
        if arguments.list:
            for mutant in mutants:
                spec = mutant.description
                print(f"{spec.id:5} {spec.level:6} {mutant.name}: {spec.title}")
            return 0
        return _run_and_report(catalog, mutants, arguments)
    except MutantError as error:
        raise CommandLineError(str(error)) from error


def _run_mutants(
    catalog: MutantCatalog, mutants: Sequence[Mutant], arguments: Namespace
) -> Iterator[MutantOutcome]:
    """Run the mutants in parallel, and yield each outcome as soon as it is ready."""
    earlier_findings = _read_findings(arguments.seeds_from) if arguments.seeds_from else {}
    search = partial(
        run_mutant,
        catalog,
        seeds=arguments.seeds,
        asserts=not arguments.without_asserts,
        seconds=arguments.time_each or (_MECHANICAL_SECONDS if arguments.draw else math.inf),
        until=time.time() + (arguments.time or math.inf),
    )
    executor = (
        shared.load_executor(arguments.executor)
        if arguments.executor
        else ThreadPoolExecutor(arguments.jobs)
    )
    futures = [
        executor.submit(search, mutant, earlier_finding=earlier_findings.get(mutant.name))
        for mutant in mutants
    ]
    try:
        for finished in as_completed(futures):
            yield finished.result()
    finally:
        for future in futures:
            future.cancel()
        executor.shutdown(wait=not arguments.executor)


def _run_and_report(catalog: MutantCatalog, mutants: Sequence[Mutant], arguments: Namespace) -> int:
    """Run the mutants, write the reports, and return the exit code.

    Each table row is printed as soon as it is known. After an interrupt or a failed search, the
    reports have the results so far.

    In the output, `hunted` counts the mutants that were run.
    """
    json_path, markdown_path = arguments.json, arguments.markdown
    if json_path not in (None, "-"):
        shared.check_writable("--json", Path(json_path))
    text_before_table, text_after_table = (
        ("", "") if markdown_path is None else _text_around_matrix(markdown_path)
    )
    outcomes: list[MutantOutcome] = []
    failure: MutantError | None = None
    exit_code, prints_table = 0, json_path != "-"
    if prints_table:
        print(_TABLE_HEADER, flush=True)
    try:
        with shared.progress_bar(len(mutants), "bug") as bar:
            for outcome in _run_mutants(catalog, mutants, arguments):
                outcomes.append(outcome)
                if prints_table:
                    bar.write(_format_row(outcome))
                    sys.stdout.flush()
                bar.update()
    except KeyboardInterrupt:
        exit_code = EXIT_INTERRUPTED
    except MutantError as error:
        failure = error
    run_count = sum(outcome.was_run for outcome in outcomes)
    killed_count = sum(outcome.is_killed for outcome in outcomes)
    expected_count = sum(outcome.is_expected for outcome in outcomes)
    seconds = sum(finding.cpu_seconds for outcome in outcomes for finding in outcome.findings)
    summary = (
        f"{len(mutants)} planted{f', only {run_count} tested' if run_count < len(mutants) else ''}, {killed_count}"
        f" killed, {expected_count} of them by an expected property; {seconds:.0f} s of CPU time."
    )
    counts = {
        "planted": len(mutants),
        "hunted": run_count,
        "killed": killed_count,
        "expected": expected_count,
    }
    outcomes_json = {outcome.bug.name: _as_json(outcome) for outcome in outcomes}
    verdicts = _count_verdicts(outcomes)
    if verdicts:
        summary = f"{_format_verdicts(verdicts)}\n\n{summary}"
    report = json.dumps({**counts, "packages": verdicts, "bugs": outcomes_json})
    print(f"\n{summary}" if prints_table else report)
    if json_path not in (None, "-"):
        shared.write_file("--json", Path(json_path), report + "\n")
    if markdown_path is not None:
        rows = sorted(map(_format_row, outcomes))
        table = "\n".join([MATRIX_BEGIN, _TABLE_HEADER, *rows, "", summary, MATRIX_END])
        shared.write_file("--markdown", markdown_path, text_before_table + table + text_after_table)
    if failure is not None:
        raise failure
    return exit_code or int(any(outcome.is_regression for outcome in outcomes))


def _verdict(outcome: MutantOutcome) -> str:
    """Return what has become of a mechanical mutation."""
    if outcome.is_killed:
        return _FOUND
    return _UNNOTICED if outcome.finding.is_reached else _UNREACHED


def _count_verdicts(outcomes: Sequence[MutantOutcome]) -> dict[str, dict[str, int]]:
    """Count the verdicts on the mechanical mutations of each package, without its subpackages."""
    counts = Counter(
        (str(PurePosixPath(outcome.bug.changed_files[0]).parent), _verdict(outcome))
        for outcome in outcomes
        if outcome.bug.is_mechanical and outcome.was_run
    )
    packages = sorted({package for package, _ in counts})
    return {name: {verdict: counts[name, verdict] for verdict in _VERDICTS} for name in packages}


def _format_verdicts(verdicts: Mapping[str, Mapping[str, int]]) -> str:
    """Format a Markdown table with a row for each package, and one for all."""
    totals = {verdict: sum(row[verdict] for row in verdicts.values()) for verdict in _VERDICTS}
    rows = [
        ["Package", *map(str.capitalize, _VERDICTS)],
        ["---"] * (1 + len(_VERDICTS)),
        *([name, *map(str, row.values())] for name, row in {**verdicts, "all": totals}.items()),
    ]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def _format_row(outcome: MutantOutcome) -> str:
    """Format one mutant's outcome as a row of the Markdown table.

    A mutant has a second search result (finding) if its search was repeated without assertions.
    """
    spec, findings = outcome.bug.description, outcome.findings
    survival = f"survives: {_verdict(outcome)}" if outcome.bug.is_mechanical else "survives"
    violated_properties = ", then ".join(finding.violated or survival for finding in findings)
    caveat = " (also fails without the bug!)" if outcome.fails_without_mutant else ""
    cells = (
        spec.id,
        f"`{outcome.bug.name}`",
        outcome.finding.level or spec.level,
        ", ".join(f"`{file}`" for file in outcome.bug.changed_files),
        violated_properties + caveat if outcome.was_run else "not run: the time limit was reached",
        "NO" if outcome.is_regression else "yes" if outcome.is_expected else "may survive",
        " + ".join(str(finding.seeds) for finding in findings),
        " + ".join(f"{finding.cpu_seconds:.1f}" for finding in findings),
        f"`{command}`" if (command := _replay_command(outcome.bug, outcome.finding)) else "",
    )
    return f"| {' | '.join(cells)} |"


def _replay_command(mutant: Mutant, finding: SearchResult) -> str | None:
    """Return the command that repeats a failure once the bug is planted, if `leto-sim` has one.

    `finding` has the failing seed and its simulation level. Return None if that level runs its
    seeds through a custom function (`level.run`), which the command line cannot name.
    """
    for level in (mutant.level, *mutant.covering_levels):
        if level.name == finding.level and not level.run:
            nodes = f" --nodes {finding.nodes}" if finding.nodes else ""
            flags = f"--level {level.name}{nodes} --events {level.events}"
            return f"leto-sim replay {finding.seed} {flags}"
    return None


def _as_json(outcome: MutantOutcome) -> JsonObject:
    """Convert a mutant's description and outcome to its object in the JSON report."""
    spec, result_without_asserts = outcome.bug.description, outcome.without_asserts
    return {
        "id": spec.id,
        "title": spec.title,
        "origin": spec.origin,
        "level": spec.level,
        "planted_in": ", ".join(outcome.bug.changed_files),
        "caught_by": ", ".join(spec.caught_by or ()),
        "killed": int(outcome.is_killed),
        "expected": int(outcome.is_expected),
        "survives": spec.survives,
        "is_red_without_bug": int(outcome.fails_without_mutant),
        "replay": _replay_command(outcome.bug, outcome.finding),
        "finding": _finding_as_json(outcome.finding),
        "without_asserts": None
        if result_without_asserts is None
        else _finding_as_json(result_without_asserts),
    }


def _finding_as_json(finding: SearchResult) -> JsonObject:
    """Convert a search result to JSON, in which `violated` is called `killed_by`."""
    fields = attrs.asdict(finding)
    return {"killed_by": fields.pop("violated"), **fields}


def _read_findings(report: Path) -> dict[str, SearchResult]:
    """Read the seeds that have killed the mutants of a JSON report, by the mutants' names."""
    try:
        bugs = json.loads(report.read_text(encoding="utf-8"))["bugs"]
        return {
            name: SearchResult(
                level=str(finding["level"]), seed=int(finding["seed"]), nodes=int(finding["nodes"])
            )
            for name, bug in bugs.items()
            if bug["killed"] and (finding := bug["finding"])["seed"] is not None
        }
    except OSError as error:
        raise CommandLineError(f"--seeds-from: {report}: {error.strerror}") from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise CommandLineError(
            f"--seeds-from: {report} was not written by leto-sim mutants --json"
        ) from error


def _text_around_matrix(page: Path) -> tuple[str, str]:
    """Return a Markdown page's text before and after its table of results; blank if it is new."""
    shared.check_writable("--markdown", page)
    text = page.read_text(encoding="utf-8") if page.exists() else MATRIX_BEGIN + MATRIX_END + "\n"
    before, begin, rest = text.partition(MATRIX_BEGIN)
    _, end, after = rest.partition(MATRIX_END)
    if not (begin and end):
        raise CommandLineError(
            f"--markdown: {page}: there is no {MATRIX_END if begin else MATRIX_BEGIN!r}"
        )
    return before, after


def _find_mutants_directory(start: Path) -> Path:
    """Find `tests/mutants` in `start` or the nearest of its parents."""
    for folder in (start, *start.parents):
        if (folder / DEFAULT_SETTINGS_PATH).is_file():
            return (folder / DEFAULT_SETTINGS_PATH).parent
    raise MutantError(
        f"there is no {DEFAULT_SETTINGS_PATH} in {start} or above it: planted bugs are part of a"
        " source checkout, and are not installed (see --directory)"
    )


def _list_mutants(catalog: MutantCatalog, arguments: Namespace) -> Sequence[Mutant]:
    """Return the mutations that `--draw` asks for, or else the bugs of the catalog."""
    if arguments.draw:
        paths = arguments.paths or catalog.packages
        return draw_mutants(catalog, paths, arguments.draw, arguments.draw_seed or 1)
    if arguments.paths or arguments.draw_seed:
        raise MutantError("--from and --draw-seed need --draw")
    return catalog.mutants


def _select_mutants(candidates: Sequence[Mutant], arguments: Namespace) -> list[Mutant]:
    """Return the mutants that `--only` and `--level` select; reject unknown names."""
    requested_names = set(arguments.only or ())
    known_names = {mutant.name for mutant in candidates} | {
        mutant.description.id for mutant in candidates
    }
    if unknown := sorted(requested_names - known_names):
        raise MutantError(f"no planted bug is called {', '.join(unknown)} (see --list)")
    levels = sorted({mutant.description.level for mutant in candidates})
    if arguments.level not in (None, *levels):
        raise MutantError(
            f"no planted bug has the level {arguments.level!r}; the levels are {', '.join(levels)}"
        )
    mutants = [
        mutant
        for mutant in candidates
        if (not requested_names or requested_names & {mutant.name, mutant.description.id})
        and arguments.level in (None, mutant.description.level)
    ]
    if not mutants:
        raise MutantError("no planted bug matches the selection (see --list)")
    return mutants
