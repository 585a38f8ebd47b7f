"""The complete example of a driver, in real processes that its command line starts."""

import itertools
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from examples.sqlite_cluster import ask
from examples.sqlite_driver import PEER_PORT_OFFSET
from leto_adapters.processes import wait_until
from tests.support.real_nodes import free_ports

ROOT = Path(__file__).parents[2]
COMMAND = [sys.executable, "-W", "error", "-m", "examples.sqlite_cluster"]
PATIENCE_S = 60


class Cluster:
    """Up to four nodes on free ports."""

    def __init__(self, root):
        self.root, self.processes = root, {}
        self.names = [str(port) for port in free_ports(4, also=PEER_PORT_OFFSET)]

    def command(self, *words):
        nodes = [] if words[0] == "found" else ["--nodes", *self.names]
        return subprocess.run(
            [*COMMAND, *words, *nodes], cwd=ROOT, capture_output=True, text=True, check=False
        )

    def start(self, name, directory=None):
        command = [*COMMAND, "run", directory or self.root / name, name, "--nodes", *self.names]
        with (self.root / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log)

    def end(self, name, number=signal.SIGKILL):
        self.processes[name].send_signal(number)
        return self.wait(name)

    def wait(self, name):
        status = self.processes[name].wait(PATIENCE_S)
        del self.processes[name]
        return status

    def ask(self, request, names=None):
        return ask(names or self.names, request, PATIENCE_S)

    def remove(self, name):
        """Remove a member. If the request was repeated, the reply says that it is gone."""
        assert self.ask(f"remove {name}") in {"ok", "error: no such member"}

    def leader(self):
        """Return the running node that has announced the latest term as its leader."""
        self.ask("get")
        logs = "".join((self.root / f"{name}.log").read_text() for name in self.processes)
        terms = re.findall(r"(\d+) is leader in term (\d+)", logs)
        return max(terms, key=lambda found: int(found[1]))[0]

    def wait_until_all_vote(self):
        expected = ", ".join(f"{name} voter" for name in sorted(self.processes))
        assert wait_until(lambda: expected == self.ask("members"), PATIENCE_S)


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    yield cluster
    for name in list(cluster.processes):
        cluster.end(name)
    assert [] == [log.name for log in tmp_path.glob("*.log") if "Traceback" in log.read_text()]


def live_a_whole_life(cluster, totals):
    """Do everything that can happen to a cluster, and let some additions succeed in between."""

    def wait_for_additions():
        count = len(totals) + 40  # more than a snapshot's entries
        cluster.wait_until_all_vote()
        assert wait_until(lambda: len(totals) >= count, PATIENCE_S)

    for name in cluster.names[:3]:
        cluster.start(name)
    wait_for_additions()

    for number, status in (signal.SIGKILL, -signal.SIGKILL), (signal.SIGTERM, 0):
        leader = cluster.leader()
        assert status == cluster.end(leader, number)
        cluster.start(leader)
        wait_for_additions()

    cluster.end(lost := cluster.leader())
    shutil.rmtree(cluster.root / lost)
    cluster.remove(lost)
    cluster.start(lost)
    wait_for_additions()

    cluster.start(cluster.names[3])
    wait_for_additions()
    cluster.remove(leader := cluster.leader())
    assert 0 == cluster.wait(leader)
    wait_for_additions()

    names = list(cluster.processes)
    for name in names:
        cluster.end(name)
    for name in names:
        cluster.start(name)
    wait_for_additions()


def test_no_addition_is_lost_or_doubled_in_a_whole_life(cluster):
    totals, is_done = [], threading.Event()

    def add_until_done(client):
        numbers = itertools.count()
        while not is_done.is_set():
            totals.append(int(cluster.ask(f"1 {client}-{next(numbers)}")))

    cluster.command("found", cluster.root / cluster.names[0], cluster.names[0]).check_returncode()

    with ThreadPoolExecutor() as pool:
        clients = pool.map(add_until_done, "abc")
        try:
            live_a_whole_life(cluster, totals)
        finally:
            is_done.set()
        list(clients)  # raises their errors

    assert list(range(1, len(totals) + 1)) == sorted(totals)
    assert [str(len(totals))] * 3 == [cluster.ask("get", [name]) for name in cluster.processes]


def test_the_commands_of_the_tutorial_print_what_it_shows(cluster):
    page = (ROOT / "docs" / "tutorial" / "write-a-driver.md").read_text()
    session = "".join(re.findall(r"```console\n(.*?)```", page, re.DOTALL))
    names = sorted(cluster.names)
    session = re.sub(r"\b700(\d)\b", lambda port: names[int(port[1]) - 1], session)
    session = session.replace("/tmp/counter", shlex.quote(str(cluster.root / "counter")))

    for line, shown in re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", session):
        match shlex.split(line):
            case ["alias", alias]:
                assert f"counter=python -m {COMMAND[-1]}" == alias
            case ["counter", "run", directory, name]:
                cluster.start(name, directory)
            case ["rm", "-r", directory]:
                assert 0 == cluster.end(names[0], signal.SIGINT)
                shutil.rmtree(directory)
            case [_, *words]:
                if words == ["members"]:
                    cluster.wait_until_all_vote()
                result = cluster.command(*words)
                assert (0, shown) == (result.returncode, result.stdout), result.stderr

    cluster.wait_until_all_vote()
    assert "5" == cluster.ask("get", names[:1])


def test_a_mistake_on_the_command_line_gets_a_message(cluster):
    name, other = cluster.names[:2]
    cluster.command("found", cluster.root / name, name)

    results = [
        cluster.command("found", cluster.root / name, name),
        cluster.command("run", cluster.root / name, other),
        cluster.command("remove", "99999"),
    ]

    assert [
        (1, "a node has already used this directory"),
        (1, f"this directory belongs to {name}, not to {other}"),
        (2, "argument name: invalid node_name value: '99999'"),
    ] == [(result.returncode, result.stderr.strip().partition("error: ")[2]) for result in results]
