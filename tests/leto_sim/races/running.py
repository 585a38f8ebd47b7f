"""pytest in a process of its own, with the tests of `suite.py`."""

import os
import re
import subprocess
import sys
from pathlib import Path

from leto_sim.races import landlock

UNCONFINED = "--leto-unconfined"
FOREIGN_THREAD = (
    "import threading\nthreading.Thread(target=threading.Event().wait, daemon=True).start()"
)
SUITE = Path(__file__).with_name("suite.py").read_text()


def start(folder, *arguments):
    """Start pytest. Only the plugins that a test names are loaded."""
    environment = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONHASHSEED": "0"}
    command = [sys.executable, "-m", "pytest", "-p", "leto_sim.pytest_plugin", "-W", "error"]
    if "--leto-races" in arguments and not landlock.is_available():
        command.append(UNCONFINED)
    return subprocess.Popen(
        [*command, "--tb=short", f"--basetemp={folder / 'tmp'}", *arguments],
        cwd=folder,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def run(folder, *arguments):
    with start(folder, *arguments) as process:
        output, _ = process.communicate()
    assert (1 if re.search(r"\d+ failed", output) else 0) == process.returncode, output
    return output


def with_suite(folder, addition=""):
    (folder / "test_it.py").write_text(f"{SUITE}\n{addition}")
    return folder
