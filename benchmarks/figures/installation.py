"""The compiled wheel that `make figures` measures, and the versions of its peers.

The wheel gets a virtual environment of its own, which borrows all other packages from the running
one. The benchmarks run in a copy beside it, because Python would otherwise import the checkout's
`leto`.
"""

import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from importlib import metadata
from pathlib import Path
from typing import Final

import attrs

from benchmarks.support.cluster import installed
from benchmarks.support.processes import Failure

ROOT: Final = Path(__file__).resolve().parents[2]
# The Makefile installs these.
ETCD: Final = ROOT / "build" / "etcd-trixie" / "usr" / "bin"
POSTGRES: Final = ROOT / "build" / "postgres" / "bin"
FRONTRUN: Final = ROOT / "build" / "frontrun"
_PYSYNCOBJ: Final = ROOT / "build" / "pysyncobj"
_PSYCOPG: Final = ROOT / "build" / "psycopg"
_NODE_MODULES: Final = Path("tests", "applications", "node_modules")
# `search` installs these. They are not below a wheel's folder, so a new wheel finds them too.
RELEASES: Final = ROOT / "build" / "real-bugs"

_SOURCES_OF_WHEEL: Final = ("leto", "sim", "adapters", "tools/native")
_SOURCES_OF_BENCHMARKS: Final = ("benchmarks", "examples", "tests")


def _output_of(*command: str | Path, **variables: str) -> str:
    """Run a command in the checkout, with further environment variables."""
    try:
        done = subprocess.run(  # noqa: S603 - we compose the arguments
            command,
            cwd=ROOT,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            check=True,
        )
    except OSError as error:
        raise Failure(f"{command[0]}: {error.strerror}") from error
    except subprocess.CalledProcessError as error:
        raise Failure(f"{error}\n{error.stdout}{error.stderr}") from error
    return done.stdout.strip()


def current_commit() -> str:
    """Return the short hash of the commit that is checked out."""
    return _output_of("git", "rev-parse", "--short=8", "HEAD")


def digest_of_sources() -> str:
    """Return a digest that changes only with the code in the wheel.

    Raises:
        Failure: That code has uncommitted changes, so no commit describes it.
    """
    if changes := _output_of("git", "status", "--porcelain", "--", *_SOURCES_OF_WHEEL):
        raise Failure(f"the figures name a commit, so commit these changes first:\n{changes}")
    trees = _output_of("git", "ls-tree", "HEAD", "--", *_SOURCES_OF_WHEEL)
    return hashlib.sha256(f"{trees} {sys.version}".encode()).hexdigest()[:12]


def describe_machine() -> str:
    """Return the processors and the version of Python."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    processor = " ".join(model[1].split()) if model else platform.machine()
    return f"{len(os.sched_getaffinity(0))} cores ({processor}), Python {platform.python_version()}"


def versions_of_peers() -> dict[str, str]:
    """Return the version of each peer.

    Raises:
        Failure: A program or package that a benchmark needs is missing.
    """
    for program in ("redis-benchmark", "h2load", "node"):
        installed(program)
    return {
        "redis-server": _version_of_program(installed("redis-server")),
        "etcd": _version_of_program(ETCD / "etcd"),
        "PostgreSQL": _version_of_program(POSTGRES / "postgres"),
        "PySyncObj": _version_of_package("pysyncobj", _PYSYNCOBJ),
        "frontrun": _version_of_package("frontrun", FRONTRUN),
    }


def _version_of_program(program: str | Path) -> str:
    return re.findall(r"\d+(?:\.\d+)+", _output_of(program, "--version"))[0]


def _version_of_package(name: str, folder: Path) -> str:
    for distribution in metadata.distributions(name=name, path=[str(folder)]):
        return distribution.version
    raise Failure(f"{name} is not in {folder}: remove that folder, and run `make figures`")


@attrs.frozen
class Installation:
    """The wheel, its environment and the copy of the benchmarks, all below `folder`."""

    folder: Path

    @property
    def _environment(self) -> Path:
        return self.folder / "venv"

    @property
    def _paths_file(self) -> Path:
        packages = sysconfig.get_path("purelib", "venv", {"base": str(self._environment)})
        return Path(packages, "figures.pth")

    @property
    def _benchmarks(self) -> Path:
        return self.folder / "source"

    @property
    def leto(self) -> Path:
        """The compiled `leto` program."""
        return self._environment / "bin" / "leto"

    @property
    def is_built(self) -> bool:
        """Whether `build` has run to its end."""
        return self._paths_file.exists()

    def build(self) -> None:
        """Compile the wheel, and install it."""
        pip, wheels = (sys.executable, "-m", "pip"), self.folder / "wheel"
        shutil.rmtree(wheels, ignore_errors=True)
        flags = "--no-deps", "--no-build-isolation", "--wheel-dir", wheels
        _output_of(*pip, "wheel", *flags, ".", HATCH_BUILD_HOOK_ENABLE_CUSTOM="true")
        venv.create(self._environment, clear=True, symlinks=True)
        python = self.leto.with_name("python")
        _output_of(*pip, "--python", python, "install", "--no-deps", *wheels.glob("*.whl"))
        borrowed = sysconfig.get_path("purelib"), _PSYCOPG, _PYSYNCOBJ
        self._paths_file.write_text("".join(f"{path}\n" for path in borrowed))

    def copy_benchmarks(self) -> None:
        """Replace the copy of the benchmarks with those of the checkout."""
        ignored = shutil.ignore_patterns("__pycache__", "node_modules")
        for name in _SOURCES_OF_BENCHMARKS:
            shutil.rmtree(self._benchmarks / name, ignore_errors=True)
            shutil.copytree(ROOT / name, self._benchmarks / name, ignore=ignored)
        (self._benchmarks / _NODE_MODULES).symlink_to(ROOT / _NODE_MODULES)

    def run(self, module: str, arguments: list[str]) -> subprocess.CompletedProcess[str]:
        """Run a benchmark on the wheel, and capture its standard output."""
        variables = os.environ | {"PATH": f"{ETCD}{os.pathsep}{os.environ['PATH']}"}
        variables.pop("PYTHONPATH", None)
        command = [self.leto.with_name("python"), "-m", module, *arguments]
        with subprocess.Popen(  # noqa: S603 - we compose the arguments
            command,
            cwd=self._benchmarks,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,  # Ctrl-C must not be a second signal while it stops
        ) as process:
            try:
                output, _ = process.communicate()
            except KeyboardInterrupt:
                process.terminate()  # `subprocess.run` would kill it, and leave its servers running
                process.wait()
                raise
        return subprocess.CompletedProcess(command, process.returncode, output)
