"""Build the files of a release in dist/, and test each as a user would install it: `make dist`.

The wheels are built from the sdist, which shows that it is complete. Each file is installed in a
new virtual environment outside the checkout, where the README's examples run. The files reach
dist/ only if all have passed. Nothing is uploaded.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from tools.release.metadata import repository_url

ROOT: Final = Path(__file__).resolve().parents[2]
DIST: Final = ROOT / "dist"


class Wheel(NamedTuple):
    """A kind of wheel: the environment variables that select it, and a pattern for its name."""

    variables: dict[str, str]
    pattern: str


WHEELS: Final = {
    "pure": Wheel({"HATCH_BUILD_NO_HOOKS": "true"}, "*-py3-none-any.whl"),
    "extension": Wheel({}, "*-py3-none-manylinux*.whl"),
    "compiled": Wheel({"HATCH_BUILD_HOOK_ENABLE_CUSTOM": "true"}, "*-cp3*-manylinux*.whl"),
}
KINDS: Final = ("sdist", "git", *WHEELS)

# Most Pythons run the examples without the native code, so this loads it explicitly.
_CHECK_NATIVE_CODE: Final = """
import ctypes, sys
from leto.raft import node
from leto_adapters.sqlite_api import EXTENSION

kind = sys.argv[1]
assert node.__file__.endswith(".so") == (kind == "compiled"), node.__file__
if kind == "pure":
    assert not EXTENSION.exists()
else:
    assert ctypes.CDLL(str(EXTENSION)).sqlite3_extension_init
"""


def main() -> None:
    """Build and test the kinds of distribution that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--only",
        nargs="+",
        choices=KINDS,
        default=KINDS,
        help="`git` installs the last commit from a local git URL, and produces no file",
    )
    kinds = [kind for kind in KINDS if kind in parser.parse_args().only]
    for program in ("cc", "git", "redis-cli"):
        if shutil.which(program) is None:
            raise SystemExit(f"{program} is not installed")

    with tempfile.TemporaryDirectory() as scratch:
        files = _build_and_test(kinds, Path(scratch))
        shutil.rmtree(DIST, ignore_errors=True)
        DIST.mkdir()
        for file in files:
            sys.stdout.write(f"{shutil.copy(file, DIST)}\n")
    if any("+" in file.name for file in files):
        sys.stdout.write("This commit is no release, so a package index rejects these files.\n")
    if not repository_url(ROOT):
        sys.stdout.write(
            "These files link to no repository: before you publish them, set REPOSITORY_URL in"
            " adapters/leto_adapters/version.py, and build them again.\n"
        )


def _build_and_test(kinds: list[str], scratch: Path) -> list[Path]:
    """Return the files of `kinds`, which have passed all checks."""
    _run("uv", "build", "--quiet", "--sdist", "--out-dir", scratch, ROOT, cwd=scratch)
    [sdist] = scratch.glob("*.tar.gz")
    _run("tar", "-xf", sdist, cwd=scratch)
    sources = scratch / sdist.name.removesuffix(".tar.gz")
    if "sdist" in kinds:
        _run("make", "test", "ARGS=-q -n0 tests/repository/test_repository.py", cwd=sources)

    files = []
    for kind in kinds:
        folder = scratch / kind
        folder.mkdir()
        if kind == "git":
            url = "git+" + ROOT.as_uri().replace("file://", "file://localhost", 1)
        else:
            file = sdist if kind == "sdist" else _build_wheel(WHEELS[kind], sdist, folder)
            _run("twine", "check", "--strict", file, cwd=folder)
            files.append(file)
            url = file.as_uri()
        _test_installation(kind, url, sources, folder)
    return files


def _build_wheel(wheel: Wheel, sdist: Path, folder: Path) -> Path:
    """Build a wheel in `folder`, with a platform tag that a package index accepts."""
    _run("uv", "build", "--wheel", "--out-dir", folder, sdist, cwd=folder, **wheel.variables)
    for file in list(folder.glob("*-linux_*.whl")):
        # auditwheel derives the tag from the symbols of libc that the native code uses.
        _run("auditwheel", "repair", "--wheel-dir", folder, file, cwd=folder)
    if file := next(folder.glob(wheel.pattern), None):
        return file
    built = ", ".join(file.name for file in folder.glob("*.whl"))
    raise SystemExit(f"expected a wheel named {wheel.pattern}, but built {built}")


def _test_installation(kind: str, url: str, sources: Path, folder: Path) -> None:
    """Install `url` in `folder`, and run the README's examples without the packages' sources."""
    python = folder / "venv" / "bin" / "python"
    _run("uv", "venv", "--quiet", folder / "venv", cwd=folder)
    requirements = (f"leto-raft[sim,django] @ {url}", "pytest-timeout", "pytest-xdist")
    pip = (sys.executable, "-m", "pip", "--python", python)
    _run(*pip, "install", "--quiet", "--no-compile", *requirements, cwd=folder)
    _run(python, "-c", _CHECK_NATIVE_CODE, kind, cwd=folder)
    _run("cp", "-r", "README.md", "pyproject.toml", "docs", "tests", folder, cwd=sources)
    selection = ("tests/examples/test_first_pages.py", "-k", "readme", "-m", "")
    _run(python, "-m", "pytest", "-q", "--installed", *selection, cwd=folder)


def _run(*command: str | Path, cwd: Path, **variables: str) -> None:
    """Run a command without the caller's build settings, and exit if it fails."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("HATCH_BUILD_", "PYTHON", "MAKE"))
    }
    environment |= {"PYTHON": sys.executable, "UV_PYTHON": sys.executable, **variables}
    line = shlex.join(map(str, command))
    if status := subprocess.call(command, cwd=cwd, env=environment):
        raise SystemExit(f"{cwd.name}: exit code {status} from {line}")


if __name__ == "__main__":
    main()
