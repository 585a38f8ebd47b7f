"""The sandbox for mutations of the adapters, which could delete any file or signal any process.

bubblewrap gives the tests a read-only root, a private temporary directory, a process namespace of
their own, and a network with only loopback. The process inside verifies that before it runs
anything, so a flag alone never starts mutated code.
"""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

_TEMPORARY = Path("/tmp")  # noqa: S108 - a new directory is mounted there
_PRIVATE = (_TEMPORARY, Path("/dev"), Path("/proc"), Path("/run"))  # /run has the services' sockets
_REFUSAL = "mutations of the adapters run only in a sandbox"


def run(
    command: Sequence[str], *, readable: Sequence[Path] = (), writable: Path | None = None
) -> int:
    """Run a command in a new sandbox, and return its exit code.

    Args:
        command: The program and its arguments.
        readable: Directories that the command must see, even if they lie below /tmp.
        writable: A directory that the command may change. Mutated code never gets one.
    """
    if (bubblewrap := shutil.which("bwrap")) is None:
        raise SystemExit(f"{_REFUSAL}, which needs Linux and bwrap (Debian: bubblewrap)")
    # These stay visible even if they lie below /tmp.
    installed = Path(sys.prefix), Path(sys.base_prefix), Path(__file__).parents[2]
    needed = {folder.resolve() for folder in (Path.cwd(), *installed, *readable)}
    with TemporaryDirectory(prefix="leto-sandbox-") as temporary:
        options = [
            *("--unshare-all", "--cap-drop", "ALL", "--die-with-parent", "--new-session"),
            *("--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc", "--tmpfs", "/run"),
            *("--bind", temporary, _TEMPORARY, "--setenv", "TMPDIR", _TEMPORARY),
            *(word for folder in sorted(needed) for word in ("--ro-bind", folder, folder)),
            *(("--bind", writable.resolve(), writable.resolve()) if writable else ()),
        ]
        return subprocess.run([bubblewrap, *options, *command], check=False).returncode


def verify() -> None:
    """Exit unless this process is in a sandbox that is fit for mutated code."""
    if problems := list(_find_problems()):
        raise SystemExit(f"{_REFUSAL}, but {', and '.join(problems)}")


def _find_problems() -> Iterator[str]:
    if not (mount_table := Path("/proc/self/mounts")).exists():
        yield "this is not Linux"
        return
    # Of several mounts at one place, only the last is visible.
    mounts = {
        Path(place): options.split(",")
        for _, place, _, options, *_ in map(str.split, mount_table.read_text().splitlines())
    }
    for place, options in mounts.items():
        if "ro" not in options and not any(map(place.is_relative_to, _PRIVATE)):
            yield f"{place} is writable"
            break
    if _TEMPORARY not in mounts or os.environ.get("TMPDIR") != str(_TEMPORARY):
        yield "the temporary directory is shared"
    if Path("/proc/1/comm").read_text().strip() != "bwrap":
        yield "other processes are visible"
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        yield "the network has more than loopback"
