"""Measure the processor time that a user's tests of a state machine take, beside another release.

The tests are a `check_machine` whose invariant two commands break, a `ClusterStateMachine` whose
client retries, and a `check_machine` that passes. Both releases run each test at the same time, so
that the machine's load affects them equally. Their imports, and Hypothesis's caches of source code
and of characters, are not measured.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import attrs

from benchmarks.support.processes import Failure
from benchmarks.support.report import parser, run, seconds, table

WITHIN_S = 3_600
WORKER = Path(__file__).with_name("failures_worker.py")
TESTS = (
    "broken invariant",
    "ClusterStateMachine",
    "passing check_machine",
    "passing with an invariant",
)
FILL_CACHES = (
    "import failures_worker as w; w.check_machine(w.Bank, examples=10, seeds=[0], events=50)"
)


@attrs.frozen(kw_only=True)
class Times:
    """The processor seconds of each test, with this release and then with the other."""

    by_test: dict[str, Sequence[float]]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return the lines of a table."""
        rows = [
            (name, seconds(ours), seconds(theirs), f"{ours / theirs:.2f}", f"{theirs / ours:.1f}")
            for name, (ours, theirs) in self.by_test.items()
        ]
        return table(("", "this release", "the other", "share of time", "times as fast"), rows)


def run_python(code: str, python: str, folder: Path) -> str:
    """Run code in a folder that has the worker, and return its output."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(  # noqa: S603 - the user has named this interpreter
        [python, "-c", code],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise Failure(f"{python}: {done.stderr}")
    return done.stdout


def measure(other_python: str, tests: Sequence[str]) -> Times:
    """Run the tests with both releases, each in a folder of its own."""
    pythons = [sys.executable, str(Path(other_python).absolute())]
    with tempfile.TemporaryDirectory() as root, ThreadPoolExecutor() as pool:
        folders = [Path(root, name) for name in ("ours", "theirs")]
        for folder in folders:
            folder.mkdir()
            shutil.copy(WORKER, folder)

        def run_both(code: str) -> list[str]:
            return list(pool.map(partial(run_python, code), pythons, folders))

        run_both(FILL_CACHES)
        calls = {name: f"import failures_worker as w; w.main({name!r})" for name in tests}
        return Times(by_test={name: [*map(float, run_both(code))] for name, code in calls.items()})


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--against", metavar="PYTHON", required=True, help="a Python with another release of Leto"
    )
    flags.add_argument("--only", nargs="+", choices=TESTS, help="the tests (default all)")
    given = flags.parse_args(arguments)
    measure_chosen = partial(measure, given.against, given.only or TESTS)
    return run(measure_chosen, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
