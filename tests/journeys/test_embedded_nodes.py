"""A replicated object and a replicated database, whose three hosts are killed in turn.

Each write is idempotent, and the hosts repeat it until it succeeds. So a busy machine changes only
how long these tests take.
"""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.database_processes import node_processes
from tests.support.real_nodes import free_ports

pytestmark = [pytest.mark.smoke, pytest.mark.timeout(600)]


class Host:
    def __init__(self, program, directory, address, peers):
        script = Path(__file__).with_name(program)
        self._command = [sys.executable, script, directory.name, address, *peers]
        self._directory = directory

    def start(self):
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(
            self._command, cwd=self._directory.parent, stdin=pipe, stdout=pipe, text=True
        )

    def kill(self):
        """Kill the program, and the processes in which a database runs its node."""
        self._process.send_signal(signal.SIGSTOP)  # or it would start another node
        while pids := node_processes(self._directory):
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        with self._process:
            self._process.kill()

    def add(self, word):
        """Add a word, and return all words that this host then reads."""
        print(word, file=self._process.stdin, flush=True)
        return self._process.stdout.readline().split()


@pytest.mark.parametrize("program", ["object_host.py", "database_host.py"])
def test_no_write_is_lost_while_each_host_is_killed(program, tmp_path):
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
    hosts = [Host(program, tmp_path / f"host{n}", peers[n], peers) for n in range(3)]
    words = []

    def write_and_check(host):
        words.append(f"word{len(words)}")
        assert sorted(words) == host.add(words[-1])

    with ExitStack() as stack:
        for host in hosts:
            host.start()
            stack.callback(host.kill)
        for host in hosts:
            write_and_check(host)

        for number, host in enumerate(hosts):
            host.kill()
            write_and_check(hosts[number - 1])
            host.start()
            write_and_check(host)
