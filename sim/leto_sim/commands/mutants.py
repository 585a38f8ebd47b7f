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
from leto_sim.mutants.hunting import Finding, Outcome, hunt_bug
from leto_sim.mutants.planted import Collection, PlantedBug, PlantingError, read_collection
from leto_sim.result import JsonObject

INTERRUPTED: Final = 130
BEGIN: Final = "<!-- the kill matrix begins -->"
END: Final = "<!-- the kill matrix ends -->"
USUAL_PLACE = Path("tests", "mutants", "settings.toml")
_HEAD: Final = """\
| Id | Planted bug | Level | In | Killed by | Expected | Seeds | CPU s |
| --- | --- | --- | --- | --- | --- | --- | --- |"""


def add_flags(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("--only", nargs="+", metavar="ID", help="only these bugs, by id or name")
    add("--level", metavar="LEVEL", help="only the bugs of this level")
    shared.add_path(parser, "--directory", "the folder with the bugs", "FOLDER")
    shared.add_time(parser)
    add(
        "--time-each",
        type=shared.duration,
        metavar="T",
        help="search at most this long for each bug",
    )
    shared.add_count(parser, "--jobs", "how many searches to run at once", 1)
    shared.add_executor(parser)
    shared.add_count(parser, "--seeds", "try at most this many seeds for each bug")
    add(
        "--without-asserts",
        action="store_true",
        help="remove the assertions from the code with the bug",
    )
    add("--list", action="store_true", help="only list the bugs")
    shared.add_report(parser)
    shared.add_path(parser, "--markdown", "a page in which to update the table of results")


def run(arguments: Namespace) -> int:
    try:
        collection = read_collection(arguments.directory or _usual_place(Path.cwd()))
        bugs = _chosen(collection, arguments)
        if arguments.list:
            for bug in bugs:
                about = bug.description
                print(f"{about.id:5} {about.level:6} {bug.name}: {about.title}")
            return 0
        return _show(collection, bugs, arguments)
    except PlantingError as error:
        raise CommandLineError(str(error)) from error


def _hunt(
    collection: Collection, bugs: Sequence[PlantedBug], arguments: Namespace
) -> Iterator[Outcome]:
    hunt = partial(
        hunt_bug,
        collection,
        seeds=arguments.seeds,
        asserts=not arguments.without_asserts,
        seconds=arguments.time_each or math.inf,
        until=time.time() + (arguments.time or math.inf),
    )
    executor = (
        shared.made_executor(arguments.executor)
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


def _show(collection: Collection, bugs: Sequence[PlantedBug], arguments: Namespace) -> int:
    """Each bug at once: what is known when the user interrupts the hunt is not lost."""
    file, page = arguments.json, arguments.markdown
    if file not in (None, "-"):
        shared.check_writable("--json", Path(file))
    before, after = ("", "") if page is None else _around_matrix(page)
    outcomes: list[Outcome] = []
    exit_code, is_told = 0, file != "-"
    if is_told:
        print(_HEAD, flush=True)
    try:
        with shared.progress(len(bugs), "bug") as bar:
            for outcome in _hunt(collection, bugs, arguments):
                outcomes.append(outcome)
                if is_told:
                    bar.write(_as_row(outcome))
                    sys.stdout.flush()
                bar.update()
    except KeyboardInterrupt:
        exit_code = INTERRUPTED
    hunted = sum(outcome.is_hunted for outcome in outcomes)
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
        rows = sorted(map(_as_row, outcomes))
        table = "\n".join([BEGIN, _HEAD, *rows, "", summary, END])
        shared.write_file("--markdown", page, before + table + after)
    return exit_code or int(expected < len(outcomes))


def _as_row(outcome: Outcome) -> str:
    bug, findings = outcome.bug.description, outcome.findings
    killers = ", then ".join(finding.violated or "survives" for finding in findings)
    doubt = " (as without the bug!)" if outcome.is_red_without_bug else ""
    cells = (
        bug.id,
        f"`{outcome.bug.name}`",
        bug.level,
        ", ".join(f"`{file}`" for file in outcome.bug.planted_in),
        killers + doubt if outcome.is_hunted else "not hunted: there was no time",
        "yes" if outcome.is_expected else "NO",
        " + ".join(str(finding.seeds) for finding in findings),
        " + ".join(f"{finding.cpu_seconds:.1f}" for finding in findings),
    )
    return f"| {' | '.join(cells)} |"


def _as_json(outcome: Outcome) -> JsonObject:
    bug, without = outcome.bug.description, outcome.without_asserts
    return {
        "id": bug.id,
        "title": bug.title,
        "origin": bug.origin,
        "level": bug.level,
        "planted_in": ", ".join(outcome.bug.planted_in),
        "caught_by": ", ".join(bug.caught_by),
        "killed": int(outcome.is_killed),
        "expected": int(outcome.is_expected),
        "is_red_without_bug": int(outcome.is_red_without_bug),
        "finding": _finding_as_json(outcome.finding),
        "without_asserts": None if without is None else _finding_as_json(without),
    }


def _finding_as_json(finding: Finding) -> JsonObject:
    told = attrs.asdict(finding)
    return {"killed_by": told.pop("violated"), **told}


def _around_matrix(page: Path) -> tuple[str, str]:
    """What stands before and behind the matrix; nothing if the page does not exist yet."""
    shared.check_writable("--markdown", page)
    text = page.read_text(encoding="utf-8") if page.exists() else BEGIN + END + "\n"
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not (begin and end):
        raise CommandLineError(f"--markdown: {page}: there is no {END if begin else BEGIN!r}")
    return before, after


def _usual_place(here: Path) -> Path:
    for folder in (here, *here.parents):
        if (folder / USUAL_PLACE).is_file():
            return (folder / USUAL_PLACE).parent
    raise PlantingError(
        f"there is no {USUAL_PLACE} in {here} or above it: planted bugs belong to a"
        " working copy of the source, and are not installed (see --directory)"
    )


def _chosen(collection: Collection, arguments: Namespace) -> list[PlantedBug]:
    names = set(arguments.only or ())
    known = {bug.name for bug in collection.bugs} | {bug.description.id for bug in collection.bugs}
    if unknown := sorted(names - known):
        raise PlantingError(f"no planted bug is called {', '.join(unknown)} (see --list)")
    bugs = [
        bug
        for bug in collection.bugs
        if (not names or names & {bug.name, bug.description.id})
        and arguments.level in (None, bug.description.level)
    ]
    if not bugs:
        raise PlantingError("no planted bug is left to hunt (see --list)")
    return bugs
