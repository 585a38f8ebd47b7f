"""Where this Leto comes from: its repository, its release and, between releases, its commit.

The build runs this file before any dependency is installed, so it must not import from Leto.
"""

import runpy
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

# The web address of Leto's repository, in the form https://HOST/OWNER/NAME; empty if it has none.
# The package's metadata, its README on a package index and the messages of crashes link to it.
REPOSITORY_URL: Final[str] = ""

_SOURCES: Final = Path(__file__).resolve().parents[2]  # the repository root, in a checkout
_INSTALLED: Final = Path(__file__).parents[1]  # usually site-packages, in an installation


def ask_for_bug_report() -> str:
    """Return the words that ask an operator to report a stack trace, and say where."""
    place = f" at {REPOSITORY_URL}/issues" if REPOSITORY_URL else ""
    return f"please report the lines above{place}"


@cache
def running_version() -> str:
    """Return the version of the installed wheel, or in a checkout, of the current sources."""
    # Use the directory name: `importlib.metadata` would add 2 MB to programs that embed a node.
    for folder in _INSTALLED.glob("leto_raft-*.dist-info"):
        return folder.stem.removeprefix("leto_raft-")
    return version_of(_SOURCES)


def version_of(sources: Path = _SOURCES) -> str:
    """Return the version of a build of `sources`, such as `0.2.0.dev0+g8262b3b8`."""
    release: str = runpy.run_path(str(sources / "leto" / "version.py"))["NUMBER"]
    commit = _git_commit(sources) if "dev" in release else ""
    return f"{release}+g{commit}" if commit else release


def _git_commit(sources: Path) -> str:
    """Return the short commit hash, plus `.modified` for a dirty tree; empty outside a checkout."""
    if not (sources / ".git").exists():
        return ""  # otherwise git would search the parent directories
    command = ["git", "--no-optional-locks", "describe", "--always", "--exclude=*", "--abbrev=8"]
    try:
        result = subprocess.run(  # noqa: S603 - the command is constant
            [*command, "--dirty=.modified"], cwd=sources, capture_output=True, text=True, check=True
        )
    except OSError, subprocess.CalledProcessError:  # no git, or an untrusted repository owner
        return ""
    return result.stdout.strip()
