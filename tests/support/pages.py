"""The pages of the manual: their generated parts, and a shell for their commands."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def run_in_shell(script, directory, *, timeout_s, environment=None):
    """Return all that Bash prints for the script, and kill the programs that it leaves running."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with subprocess.Popen(
        ["bash", "-c", script],
        cwd=directory,
        env=os.environ | {"PATH": path} | (environment or {}),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    ) as shell:
        try:
            return shell.communicate(timeout=timeout_s)[0]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


def assert_generated(request, page, text):
    """The page has this text between its two marks; `--update` writes the text there."""
    path = DOCS / page
    before, mark, rest = path.read_text().partition("<!-- generated")
    mark += rest[: rest.index("\n") + 1]
    _, end, after = rest.partition("<!-- the end of it -->\n")
    whole = f"{before}{mark}\n{text}\n\n{end}{after}"
    if request.config.getoption("--update"):
        path.write_text(whole)

    assert whole == path.read_text()
