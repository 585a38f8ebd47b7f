"""The guide to a scheduler on three hosts does what it says."""

import re
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from leto_adapters.processes import wait_until
from tests.support.pages import DOCS
from tests.support.real_nodes import free_ports

PAGE = (DOCS / "how-to" / "run-one-scheduler.md").read_text()


def code_in(language):
    return re.search(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)[1]


@pytest.mark.thorough
def test_another_host_takes_over_after_a_pause_and_after_a_stop(tmp_path):
    program, ports = code_in("python"), free_ports(3)
    for number, port in enumerate(ports, 1):
        program = program.replace(f"127.0.0.1:700{number}", f"127.0.0.1:{port}")
    output, hosts = tmp_path / "output", {}

    def next_leader(after):
        """Return the name and the token of a host that works with a token above `after`."""

        def later_works():
            works = re.findall(r"(\w+) works with token (\d+)\n", output.read_text())
            return [(name, int(token)) for name, token in works if int(token) > after]

        assert wait_until(later_works, timeout_s=60), output.read_text()
        return later_works()[-1]

    with ExitStack() as stack, output.open("a") as file:
        for name, port in zip("abc", ports, strict=True):
            command = [sys.executable, "-c", program, name, f"127.0.0.1:{port}"]
            process = subprocess.Popen(command, cwd=tmp_path, stdout=file, stderr=file)
            hosts[name] = stack.enter_context(process)
            stack.callback(process.kill)

        first, token = next_leader(after=0)
        hosts[first].send_signal(signal.SIGSTOP)
        second, token = next_leader(after=token)
        hosts[first].send_signal(signal.SIGCONT)
        assert wait_until(lambda: "'leader:scheduler' is lost" in output.read_text(), timeout_s=60)
        hosts[second].terminate()

        assert 0 == hosts[second].wait()
        assert second != next_leader(after=token)[0]


def test_the_statement_rejects_a_former_holder():
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE reports AS SELECT 1 AS id, '' AS body, 0 AS token")

        counts = [
            db.execute(code_in("sql"), {"id": 1, "body": "text", "token": token}).rowcount
            for token in (1, 2, 2, 1)
        ]

    assert [1, 1, 1, 0] == counts
