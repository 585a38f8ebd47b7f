"""Measure the compiled wheel beside its peers, and rewrite the figures of the manual.

Run this as `make figures`, which installs the peers, on a machine that does nothing else. Each
result is saved below build/figures, so a second run continues where the first one has stopped,
unless Leto's code has changed. The pages change only when all parts have been measured.
"""

# ruff: noqa: T201 - it shows its progress
import argparse
import json
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.figures import installation
from benchmarks.figures.installation import ROOT, Installation
from benchmarks.figures.pages import PAGES, write_pages
from benchmarks.figures.parts import Measurement, Part, SavedResults, list_parts
from benchmarks.figures.sections import Header, draw_charts, format_sections
from benchmarks.support.processes import Failure
from benchmarks.support.report import EXIT_NOT_MEASURED
from leto.version import NUMBER


def measure(wheel: Installation, part: Part, directory: Path | None) -> dict:
    """Run one part, and return its result.

    Raises:
        Failure: The benchmark has failed, or has seen a violation that the figures would hide.
    """
    disk = [f"--directory={directory.resolve()}"] if directory else []
    done = wheel.run(f"benchmarks.{part.module}", ["--json", *disk, *part.arguments])
    try:
        result = json.loads(done.stdout)
    except json.JSONDecodeError:
        raise Failure(f"no result; the exit code is {done.returncode}\n{done.stdout}") from None
    for violation in result["violations"]:
        print(f"VIOLATION: {violation}")
    if result["violations"] and not part.shows_violations:
        raise Failure("a guarantee was violated")
    return result


def measure_missing_parts(
    wheel: Installation, parts: Sequence[Part], saved: SavedResults, directory: Path | None
) -> dict[str, Measurement]:
    """Return the measurements of all parts, by their names.

    Raises:
        Failure: Some parts have failed. The others have been measured and saved nevertheless.
    """
    commit, measurements, failed = installation.current_commit(), {}, []
    for number, part in enumerate(parts, 1):
        progress = f"[{number}/{len(parts)}] {part.name}"
        if measurement := saved.load(part):
            print(f"{progress}: saved on {measurement.date}", flush=True)
        else:
            print(f"{progress}: measuring since {time.strftime('%H:%M:%S')}", flush=True)
            try:
                result = measure(wheel, part, directory)
            except Failure as failure:
                print(f"{progress}: {failure}", flush=True)
                failed.append(part.name)
                continue
            measurement = Measurement(commit=commit, date=time.strftime("%Y-%m-%d"), result=result)
            saved.save(part, measurement)
        measurements[part.name] = measurement
    if failed:
        raise Failure(f"no page has changed; run this again to repeat only {', '.join(failed)}")
    return measurements


def make_figures(*, is_trial: bool, again: Sequence[str], directory: Path | None) -> None:
    """Build the wheel, measure what is missing, and write the pages."""
    machine, peers = installation.describe_machine(), installation.versions_of_peers()
    folder = ROOT / "build" / "figures" / ("trial" if is_trial else "full")
    wheel = Installation(folder / installation.digest_of_sources())
    parts = list_parts(wheel.leto, Path(sys.executable).with_name("leto"), is_trial=is_trial)
    parts_by_name = {part.name: part for part in parts}
    if unknown := sorted(set(again) - parts_by_name.keys()):
        raise Failure(f"there is no part {unknown[0]}; the parts are {', '.join(parts_by_name)}")
    conditions = {"machine": machine, "directory": str(directory), "peers": peers}
    saved = SavedResults(wheel.folder / "results", conditions)
    for name in again:
        saved.discard(parts_by_name[name])
    if not wheel.is_built:
        print("compiling the wheel, which takes some minutes", flush=True)
        wheel.build()
    wheel.copy_benchmarks()

    measurements = measure_missing_parts(wheel, parts, saved, directory)

    last = max(measurements.values(), key=lambda measurement: measurement.date)
    header = Header(
        version=NUMBER, commit=last.commit, date=last.date, machine=machine, peers=peers
    )
    results = {name: measurement.result for name, measurement in measurements.items()}
    target = folder / "pages" if is_trial else ROOT
    write_pages(ROOT, target, format_sections(header, results), draw_charts(results))
    print("written, with the charts:", *(target / page for page in PAGES))


def main() -> int:
    """Parse the flags, make the figures, and return the exit code."""
    flags = argparse.ArgumentParser(
        "make figures", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    flags.add_argument(
        "--trial",
        action="store_true",
        help="run each part at a tiny size, and write copies of the pages below build/figures/trial",
    )
    flags.add_argument(
        "--again", nargs="+", default=[], metavar="PART", help="discard these parts' saved results"
    )
    flags.add_argument(
        "--directory",
        type=Path,
        metavar="PATH",
        help="keep the servers' data below this directory, on the disk to measure"
        " (default: the system's directory for temporary files)",
    )
    given = flags.parse_args()
    if given.directory and not given.directory.is_dir():
        flags.error(f"{given.directory} is not a directory")
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            signal.signal(number, signal.default_int_handler)
    try:
        make_figures(is_trial=given.trial, again=given.again, directory=given.directory)
    except Failure as failure:
        print(f"make figures: {failure}", file=sys.stderr)
        return EXIT_NOT_MEASURED
    except KeyboardInterrupt:
        print("make figures: interrupted; run it again to continue", file=sys.stderr)
        return EXIT_NOT_MEASURED
    return 0


if __name__ == "__main__":
    sys.exit(main())
