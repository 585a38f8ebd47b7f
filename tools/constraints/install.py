"""Run `pip install` with the given arguments, and announce each dependency that pip has to build.

A build can take minutes, during which `pip install --quiet` says nothing. This script shows pip's
errors and warnings, and of its progress only that it has fetched a source archive.
"""

import platform
import re
import subprocess
import sys

SOURCE_ARCHIVE = re.compile(
    r"^ *(?:Downloading|Using cached|Processing) (?:\S*/)?([^\s/]+)-(\d[^\s/-]*)\.tar\.gz(?!\S)"
)


def main(arguments: list[str]) -> int:
    """Run pip, and return its exit code."""
    command = [sys.executable, "-u", "-m", "pip", "install", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace") as pip:
        for line in pip.stdout:
            if archive := SOURCE_ARCHIVE.match(line):
                sys.stderr.write(
                    f"{archive[1]} {archive[2]} has no wheel for Python {platform.python_version()}"
                    f" on {platform.system()} {platform.machine()}, so pip builds it. That may need"
                    " a compiler and take several minutes; see docs/install.md.\n"
                )
    return pip.returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
