"""mypy's view of a user's program."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def mypy_errors(program, directory):
    """Return the errors of a strict check by line number."""
    pytest.importorskip("mypy")
    path = directory / "program.py"
    path.write_text(program)
    command = [
        sys.executable,
        "-m",
        "mypy",
        "--cache-dir",
        os.devnull,
        "--follow-imports=silent",
        path,
    ]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    errors = re.findall(r"program\.py:(\d+): error: (.*)", done.stdout)
    assert done.returncode == bool(errors), done.stdout + done.stderr
    return {int(line): message for line, message in errors}
