"""The nodes of an object or a database upgrade and roll back, while they keep writing."""

import json
import subprocess
import sys

import pytest

from leto.version import NUMBER
from leto_adapters.processes import wait_until
from tests.support.database_processes import info_of, is_free
from tests.support.real_nodes import free_ports
from tests.support.releases import PREVIOUS_RELEASE, earlier

__all__ = ["earlier"]

pytestmark = pytest.mark.thorough

HOSTS = ("a", "b", "c")
ARGUMENTS = """
import contextlib, itertools, json, os, sys, threading
from leto.raft import Config
name, address, peers = sys.argv[1:]
where = {"name": name, "directory": name, "address": address, "secret": "s3cret"}
where["config"] = Config(snapshot_after_entries=100, trailing_entries=10)
if name == "job":
    where["role"] = "job"
"""
OBJECT = """
from leto_adapters.replicated import Machine, command, replicate_blocking

class Journal(Machine):
    values: list[str]

    @command
    def append(self, value: str) -> None:
        self.values.append(value)

replica = replicate_blocking(Journal(), join=peers, **where)
write = replica.append
def read():
    return replica.read(lambda journal: list(journal.values))
"""
DATABASE = """
from leto_adapters.database import connect

replica = connect(peers=peers, timeout=60, cluster_timeout=60, isolation_level=None, **where)
replica.execute("create table if not exists t (v)")
def write(value):
    replica.execute("insert into t values (?)", [value])
def read():
    assert ("ok",) == replica.execute("pragma integrity_check").fetchone()
    return [value for (value,) in replica.execute("select v from t order by rowid")]
"""
# Any error of a write ends the program. A line on its input makes it stop writing.
LOAD = """
is_done = threading.Event()
threading.Thread(target=lambda: (sys.stdin.readline(), is_done.set()), daemon=True).start()
with contextlib.closing(replica), open(f"{name}.acknowledged", "a") as acknowledged:
    for number in itertools.count():
        value = f"{name}-{os.getpid()}-{number}"
        write(value)
        print(value, file=acknowledged, flush=True)
        if is_done.wait(0.005):
            break
    print("stopped", flush=True)
    for _ in sys.stdin:
        print(json.dumps(read()), flush=True)
"""


class Host:
    def __init__(self, program, folder, name, addresses):
        self.address, self.directory = addresses[name], folder / name
        self._command = [sys.executable, "-c", ARGUMENTS + program + LOAD, name, self.address]
        self._command.append(",".join(addresses[host] for host in HOSTS))
        self._acknowledged = folder / f"{name}.acknowledged"
        self._acknowledged.touch()

    def start(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._process = subprocess.Popen(self._command, cwd=self.directory.parent, **pipes)

    def stop(self):
        self._process.communicate()
        assert 0 == self._process.returncode
        assert wait_until(lambda: is_free(self.directory, self.address), 60)

    def kill(self):
        with self._process:
            self._process.kill()

    def version(self):
        return info_of(self.address)["leto_version"]

    def acknowledged(self):
        return self._acknowledged.read_text().split()

    def wait_for_writes(self):
        goal = len(self.acknowledged()) + 50
        wait_until(lambda: self._has_ended() or len(self.acknowledged()) >= goal, 120)
        assert len(self.acknowledged()) >= goal

    def stop_writing(self):
        assert "stopped\n" == self._ask()

    def read(self):
        return json.loads(self._ask())

    def _has_ended(self):
        return self._process.poll() is not None

    def _ask(self):
        print(file=self._process.stdin, flush=True)
        return self._process.stdout.readline()


@pytest.mark.parametrize(
    "program, names",
    [
        (OBJECT, HOSTS),
        (OBJECT.replace("(Machine)", "(Machine, effects=True)"), HOSTS),
        (DATABASE, ("job", *HOSTS)),  # the job changes first, so it meets only the other release
    ],
    ids=["object", "object with effects", "database with a job"],
)
def test_no_write_fails_and_each_is_stored_once(
    program, names, earlier, tmp_path, monkeypatch, request
):
    ports = free_ports(len(names))
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}
    hosts = [Host(program, tmp_path, name, addresses) for name in addresses]

    def upgraded_hosts():
        for host in hosts:
            host.wait_for_writes()
        return [host for host in hosts if host.version().startswith(NUMBER)]

    earlier(PREVIOUS_RELEASE)
    for host in hosts:
        host.start()
        request.addfinalizer(host.kill)
    assert [] == upgraded_hosts()

    def restart(some_hosts):
        for count, host in enumerate(some_hosts, start=1):
            host.stop()
            hosts[count % len(hosts)].wait_for_writes()  # the stopped host will have to catch up
            host.start()
            yield count

    # Once the last host is upgraded, an object raises its command level, and none can return.
    monkeypatch.delenv("PYTHONPATH")
    for count in restart(hosts[:-1]):
        assert hosts[:count] == upgraded_hosts()
    earlier(PREVIOUS_RELEASE)
    for count in restart(hosts[:-1]):
        assert hosts[count:-1] == upgraded_hosts()
    monkeypatch.delenv("PYTHONPATH")
    for count in restart(hosts):
        assert hosts[:count] == upgraded_hosts()

    for host in hosts:
        host.stop_writing()
    first, *others = (host.read() for host in hosts)
    assert [first] * len(others) == others
    assert sorted(value for host in hosts for value in host.acknowledged()) == sorted(first)
