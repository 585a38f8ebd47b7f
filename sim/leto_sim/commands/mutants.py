"""`leto-sim mutants`: plants bugs, and prints which property killed each, and how soon.

The exit code is 1 if a bug survives, or another property killed it than it was planted for.
"""

import json
import math
import sys
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.mutants.catalog import Mutant, MutantCatalog, MutantError, read_catalog
from leto_sim.mutants.runner import MutantOutcome, SearchResult, run_mutant
from leto_sim.result import JsonObject

EXIT_INTERRUPTED: Final = 130
MATRIX_BEGIN: Final = "<!-- the kill matrix begins -->"
MATRIX_END: Final = "<!-- the kill matrix ends -->"
DEFAULT_SETTINGS_PATH = Path("tests", "mutants", "settings.toml")
_TABLE_HEADER: Final = """\
| Id | Planted bug | Level | In | Killed by | Expected | Seeds | CPU s |
| --- | --- | --- | --- | --- | --- | --- | --- |"""


def add_flags(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("--only", nargs="+", metavar="ID", help="only these bugs, by id or name")
    add("--level", metavar="LEVEL", help="only the bugs of this level")
    shared.add_path_flag(parser, "--directory", "the folder with the bugs", "FOLDER")
    shared.add_time_flag(parser)
    add(
        "--time-each",
        type=shared.parse_duration,
        metavar="T",
        help="search at most this long for each bug",
    )
    shared.add_count_flag(parser, "--jobs", "how many searches to run at once", 1)
    shared.add_executor_flag(parser)
    shared.add_count_flag(parser, "--seeds", "try at most this many seeds for each bug")
    add(
        "--without-asserts",
        action="store_true",
        help="remove the assertions from the code with the bug",
    )
    add("--list", action="store_true", help="only list the bugs")
    shared.add_json_flag(parser)
    shared.add_path_flag(parser, "--markdown", "a page in which to update the table of results")


def run(arguments: Namespace) -> int:
    try:
        collection = read_catalog(arguments.directory or _find_mutants_directory(Path.cwd()))
        bugs = _select_mutants(collection, arguments)
        if arguments.list:
            for bug in bugs:
                about = bug.description
                print(f"{about.id:5} {about.level:6} {bug.name}: {about.title}")
            return 0
        return _run_and_report(collection, bugs, arguments)
    except MutantError as error:
        raise CommandLineError(str(error)) from error


def _run_mutants(
    collection: MutantCatalog, bugs: Sequence[Mutant], arguments: Namespace
) -> Iterator[MutantOutcome]:
    hunt = partial(
        run_mutant,
        collection,
        seeds=arguments.seeds,
        asserts=not arguments.without_asserts,
        seconds=arguments.time_each or math.inf,
        until=time.time() + (arguments.time or math.inf),
    )
    executor = (
        shared.load_executor(arguments.executor)
        if arguments.executor
        else ThreadPoolExecutor(arguments.jobs)
    )
    hunts = [executor.submit(hunt, bug) for bug in bugs]
    try:
        for ended in as_completed(hunts):
            yield ended.result()
    finally:
        for waiting in hunts:
            waiting.cancel()
        executor.shutdown(wait=not arguments.executor)


def _run_and_report(collection: MutantCatalog, bugs: Sequence[Mutant], arguments: Namespace) -> int:
    """Each bug at once: what is known when the user interrupts the hunt is not lost."""
    file, page = arguments.json, arguments.markdown
    if file not in (None, "-"):
        shared.check_writable("--json", Path(file))
    before, after = ("", "") if page is None else _text_around_matrix(page)
    outcomes: list[MutantOutcome] = []
    exit_code, is_told = 0, file != "-"
    if is_told:
        print(_TABLE_HEADER, flush=True)
    try:
        with shared.progress_bar(len(bugs), "bug") as bar:
            for outcome in _run_mutants(collection, bugs, arguments):
                outcomes.append(outcome)
                if is_told:
                    bar.write(_format_row(outcome))
                    sys.stdout.flush()
                bar.update()
    except KeyboardInterrupt:
        exit_code = EXIT_INTERRUPTED
    hunted = sum(outcome.was_run for outcome in outcomes)
    killed = sum(outcome.is_killed for outcome in outcomes)
    expected = sum(outcome.is_expected for outcome in outcomes)
    seconds = sum(found.cpu_seconds for outcome in outcomes for found in outcome.findings)
    summary = (
        f"{len(bugs)} planted{f', only {hunted} hunted' if hunted < len(bugs) else ''}, {killed}"
        f" killed, {expected} of them by a property expected to; {seconds:.0f} s of CPU time."
    )
    counts = {"planted": len(bugs), "hunted": hunted, "killed": killed, "expected": expected}
    told = {outcome.bug.name: _as_json(outcome) for outcome in outcomes}
    report = json.dumps({**counts, "bugs": told})
    print(f"\n{summary}" if is_told else report)
    if file not in (None, "-"):
        shared.write_file("--json", Path(file), report + "\n")
    if page is not None:
        rows = sorted(map(_format_row, outcomes))
        table = "\n".join([MATRIX_BEGIN, _TABLE_HEADER, *rows, "", summary, MATRIX_END])
        shared.write_file("--markdown", page, before + table + after)
    return exit_code or int(expected < len(outcomes))


def _format_row(outcome: MutantOutcome) -> str:
    bug, findings = outcome.bug.description, outcome.findings
    killers = ", then ".join(finding.violated or "survives" for finding in findings)
    doubt = " (as without the bug!)" if outcome.fails_without_mutant else ""
    cells = (
        bug.id,
        f"`{outcome.bug.name}`",
        bug.level,
        ", ".join(f"`{file}`" for file in outcome.bug.changed_files),
        killers + doubt if outcome.was_run else "not hunted: there was no time",
        "yes" if outcome.is_expected else "NO",
        " + ".join(str(finding.seeds) for finding in findings),
        " + ".join(f"{finding.cpu_seconds:.1f}" for finding in findings),
    )
    return f"| {' | '.join(cells)} |"


def _as_json(outcome: MutantOutcome) -> JsonObject:
    bug, without = outcome.bug.description, outcome.without_asserts
    return {
        "id": bug.id,
        "title": bug.title,
        "origin": bug.origin,
        "level": bug.level,
        "planted_in": ", ".join(outcome.bug.changed_files),
        "caught_by": ", ".join(bug.caught_by),
        "killed": int(outcome.is_killed),
        "expected": int(outcome.is_expected),
        "is_red_without_bug": int(outcome.fails_without_mutant),
        "finding": _finding_as_json(outcome.finding),
        "without_asserts": None if without is None else _finding_as_json(without),
    }


def _finding_as_json(finding: SearchResult) -> JsonObject:
    told = attrs.asdict(finding)
    return {"killed_by": told.pop("violated"), **told}


def _text_around_matrix(page: Path) -> tuple[str, str]:
    """What stands before and behind the matrix; nothing if the page does not exist yet."""
    shared.check_writable("--markdown", page)
    text = page.read_text(encoding="utf-8") if page.exists() else MATRIX_BEGIN + MATRIX_END + "\n"
    before, begin, rest = text.partition(MATRIX_BEGIN)
    _, end, after = rest.partition(MATRIX_END)
    if not (begin and end):
        raise CommandLineError(
            f"--markdown: {page}: there is no {MATRIX_END if begin else MATRIX_BEGIN!r}"
        )
    return before, after


def _find_mutants_directory(here: Path) -> Path:
    for folder in (here, *here.parents):
        if (folder / DEFAULT_SETTINGS_PATH).is_file():
            return (folder / DEFAULT_SETTINGS_PATH).parent
    raise MutantError(
        f"there is no {DEFAULT_SETTINGS_PATH} in {here} or above it: planted bugs belong to a"
        " working copy of the source, and are not installed (see --directory)"
    )


def _select_mutants(collection: MutantCatalog, arguments: Namespace) -> list[Mutant]:
    names = set(arguments.only or ())
    known = {bug.name for bug in collection.mutants} | {
        bug.description.id for bug in collection.mutants
    }
    if unknown := sorted(names - known):
        raise MutantError(f"no planted bug is called {', '.join(unknown)} (see --list)")
    bugs = [
        bug
        for bug in collection.mutants
        if (not names or names & {bug.name, bug.description.id})
        and arguments.level in (None, bug.description.level)
    ]
    if not bugs:
        raise MutantError("no planted bug is left to hunt (see --list)")
    return bugs
