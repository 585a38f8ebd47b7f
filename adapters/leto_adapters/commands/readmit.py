"""`leto readmit`: let a node vote again that a forced recovery has excluded, and keep its data."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from leto.server.log.members.exclusion import EXCLUSION_FILE
from leto_adapters.commands import subcommand
from leto_adapters.errors import Failed
from leto_adapters.runtime.directory import (
    DataDirectory,
    DirectoryInUse,
    DirectoryUnusable,
    sync_directory,
)


def main(arguments: Sequence[str]) -> int:
    """Run `leto readmit`; return 0 once the notice of the exclusion is deleted."""
    parser = subcommand.Parser("readmit")
    parser.add_argument(
        "directory",
        type=Path,
        metavar="DIR",
        help="the data directory of the stopped node. The nodes that have continued without it"
        " must never run again, or there will be two clusters",
    )
    options = parser.parse_args(arguments)
    return subcommand.run("readmit", lambda: _readmit(options.directory))


def _readmit(path: Path) -> int:
    if not (path / EXCLUSION_FILE).is_file():
        raise Failed(f"{path} is not the data directory of an excluded node; nothing was changed")
    try:
        with closing(DataDirectory(path)):
            (path / EXCLUSION_FILE).unlink()
            sync_directory(path)
    except DirectoryInUse as error:
        raise Failed(f"a node is running in {path}: stop it first") from error
    except DirectoryUnusable as error:
        raise Failed(str(error)) from error
    print(f"{path}: the node will vote again. It lacks all writes since the forced recovery")
    return 0
