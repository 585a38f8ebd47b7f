"""Which Leto this is: its number, and between releases the commit.

Responsible for what a build is called and for what a node says that it runs. A build runs this file
before Leto's dependencies are there, so it imports nothing of Leto's.
"""

import runpy
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

_SOURCES: Final = Path(__file__).resolve().parents[2]  # if this is not an installed copy
_INSTALLED: Final = Path(__file__).parents[1]  # if it is one: usually site-packages


@cache
def running_version() -> str:
    """The version of the installed wheel; in a checkout, the version of the sources as they are now."""
    # The name of this folder is enough. `importlib.metadata` would take 2 MB in each program that embeds a node.
    for folder in _INSTALLED.glob("leto_raft-*.dist-info"):
        return folder.stem.removeprefix("leto_raft-")
    return version_of(_SOURCES)


def not_compiled_reason() -> str:
    """Why the build could not compile Leto; empty if it could, or did not try."""
    told = _INSTALLED / "leto" / "not_compiled.txt"
    return told.read_text("utf-8") if told.is_file() else ""


def version_of(sources: Path = _SOURCES) -> str:
    """What a build of these sources is called, such as `0.2.0.dev0+g8262b3b8`."""
    number: str = runpy.run_path(str(sources / "leto" / "version.py"))["NUMBER"]
    commit = _git_commit(sources) if "dev" in number else ""
    return f"{number}+g{commit}" if commit else number


def _git_commit(sources: Path) -> str:
    """The commit, with `.modified` if files differ from it; empty if these are not a checkout."""
    if not (sources / ".git").exists():
        return ""  # and git would look in the folders above
    command = ["git", "--no-optional-locks", "describe", "--always", "--exclude=*", "--abbrev=8"]
    try:
        told = subprocess.run(  # noqa: S603 - no part of the command comes from outside
            [*command, "--dirty=.modified"], cwd=sources, capture_output=True, text=True, check=True
        )
    except (OSError, subprocess.CalledProcessError):  # without git, or git does not trust the owner
        return ""
    return told.stdout.strip()
