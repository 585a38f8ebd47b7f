"""A child process that takes orders on its standard input, and answers each with a line of JSON."""

import json
import subprocess
import sys
from typing import Any

from benchmarks.support.processes import Failure


class Worker:
    """A running `python -m module arguments`."""

    def __init__(self, module: str, *arguments: str) -> None:
        command = [sys.executable, "-m", module, *arguments]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(command, text=True, bufsize=1, **pipes)  # noqa: S603

    def ask(self, *order: object) -> Any:
        """Send the words of an order, and return the answer."""
        print(*order, file=self._process.stdin)
        if not (answer := self._process.stdout.readline()):
            raise Failure(f"a worker has ended instead of doing {order}")
        return json.loads(answer)

    def close(self) -> None:
        """Kill the process, unless that has been done."""
        if self._process.returncode is None:
            self._process.kill()
            self._process.communicate()
