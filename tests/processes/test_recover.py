"""Disasters on real nodes with running clients, handled as an operator would.

The operator reads only the text that `leto status` and `leto recover` print. `systemctl` stands for
starting and stopping a node's process.
"""

import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from leto.resp import OK, ErrorReply
from leto_adapters.processes import NodeProcess, wait_until
from tests.support.real_nodes import free_ports
from tests.support.releases import PREVIOUS_RELEASE, unpack

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]

TIMEOUT_S = 90


class Writer(threading.Thread):
    """A client that keeps writing new keys to both halves of the slots, at each node in turn."""

    def __init__(self, site):
        super().__init__(daemon=True)
        self.site, self.acknowledged, self.is_stopped = site, [], False

    def run(self):
        number = 0
        while not self.is_stopped:
            number += 1
            key = f"{{{'ab'[number % 2]}}}{number}"
            node = self.site.all_nodes[number // 2 % len(self.site.all_nodes)]
            if self.site.execute(node, "SET", key, f"value-{number}", timeout_s=0.5) == OK:
                self.acknowledged.append(key)
            time.sleep(0.02)

    def wait_for(self, count):
        goal = len(self.acknowledged) + count
        assert wait_until(lambda: len(self.acknowledged) >= goal, TIMEOUT_S)


class Site:
    """The nodes of one or two shards, with a secret and a shared archive."""

    def __init__(self, root, shards):
        self.root, self.nodes, self.transcript = root, {}, []
        names = [name for shard in shards for name in shard]
        ports = dict(zip(names, free_ports(len(names), also=10_000), strict=True))
        for shard in shards:
            join = ",".join(f"127.0.0.1:{ports[name]}" for name in dict.fromkeys([*shard, *names]))
            for name in shard:
                flags = (
                    *("-id", name, "-raftdir", str(root / name), "-secret", "secret"),
                    *(
                        f"-listen=127.0.0.1:{ports[name]}",
                        f"-raftbind=127.0.0.1:{ports[name] + 10_000}",
                    ),
                    *("-standalone", "yes", "-archive", str(root / "archive"), "-join", join),
                )
                self.nodes[name] = NodeProcess(name, flags, ports[name], root / f"{name}.log")
        self.all_nodes = list(self.nodes.values())
        self.addresses = ",".join(f"127.0.0.1:{port}" for port in ports.values())
        self.writer = Writer(self)
        self.before_recover = lambda: None

    def boot(self, shards):
        for node in self.all_nodes:
            node.start()
        assert wait_until(lambda: all(node.is_ready() for node in self.all_nodes), TIMEOUT_S)
        for shard in shards[1:]:
            assert (
                0
                == self.leto("split", *shard, "--slot", "8192", "--anyway", "-a", self.addresses)[0]
            )
        self.wait_until_healthy()
        self.writer.start()
        self.writer.wait_for(30)

    def execute(self, node, *args, timeout_s=6):
        try:
            return node.execute(*args, timeout_s=timeout_s)
        except OSError as error:
            return ErrorReply(str(error))

    def leto(self, *arguments):
        command = [sys.executable, "-m", "leto_adapters.command_line", *arguments]
        done = subprocess.run(
            command,
            cwd=self.root,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        self.transcript.append(f"$ leto {shlex.join(arguments)}\n{done.stdout}{done.stderr}")
        return done.returncode, done.stdout + done.stderr

    def status(self):
        return self.leto("status", "-a", self.addresses)

    def wait_until_healthy(self):
        assert wait_until(lambda: self.status()[0] == 0, TIMEOUT_S), self.transcript[-1]

    def destroy(self, *names):
        for name in names:
            self.nodes[name].kill()
        for name in names:
            shutil.rmtree(self.root / name)

    def recover(self, *arguments):
        """Run `leto recover`, and do what it prints until it has ended. Return all its output."""
        command, outputs = ["recover", *arguments, "-a", self.addresses], []
        for _ in range(12):
            self.before_recover()
            exit_code, output = self.leto(*command)
            outputs.append(output)
            if exit_code != 3:
                assert 0 == exit_code, "\n".join(outputs)
                return "\n".join(outputs)
            if flags := re.search(r"(?:repeat the command with|this plan, add) (.*--yes)", output):
                command += flags[1].split()
            else:
                instructions, _, next_command = output.partition("Then continue here:")
                self._follow(instructions.partition("Your next steps:")[2])
                command = shlex.split(next_command)[1:]
        raise AssertionError("\n".join(outputs))

    def _follow(self, instructions):
        node = None
        for line in instructions.splitlines():
            if not line.startswith("    "):
                node = next(
                    (self.nodes[w] for w in re.findall(r"\w+", line) if w in self.nodes), None
                )
                continue
            match shlex.split(
                line.replace("/var/lib/leto", str(self.root / node.name)), comments=True
            ):
                case ["systemctl", "stop", "leto"]:
                    node.stop()
                case ["systemctl", "start", "leto"] if node.exit_code is not None:
                    node.start()
                    assert wait_until(lambda node=node: self._answers(node), TIMEOUT_S)
                case ["leto", *arguments]:
                    assert 0 == self.leto(*arguments)[0], self.transcript[-1]

    def _answers(self, node):
        return isinstance(self.execute(node, "INFO", "server"), bytes)

    def missing_keys(self, keys):
        node = self.all_nodes[0]
        return [
            key for key in keys if self.execute(node, "GET", key) != b"value-%b" % key[3:].encode()
        ]

    def assert_is_serving(self):
        self.wait_until_healthy()
        count = len(self.writer.acknowledged)
        self.writer.wait_for(20)
        assert [] == self.missing_keys(self.writer.acknowledged[count + 1 :])
        assert not (self.root / "leto-recover.json").exists()


@pytest.fixture
def new_site(tmp_path):
    sites = []

    def make(*shards):
        sites.append(site := Site(tmp_path.resolve(), shards))
        site.boot(shards)
        return site

    yield make
    for site in sites:
        site.writer.is_stopped = True
        for node in site.all_nodes:
            if node.process is not None:
                node.kill()
        (tmp_path / "transcript.txt").write_text("\n".join(site.transcript))


def flip_bit(directory: Path, marker):
    path = next(path for path in sorted(directory.glob("wal-*")) if marker in path.read_bytes())
    with path.open("r+b") as file:
        file.seek(path.read_bytes().index(marker))
        file.write(bytes([marker[0] ^ 1]))


def test_a_lost_majority(new_site):
    site = new_site(["a1", "a2", "a3"])
    keys = list(site.writer.acknowledged)
    site.writer.wait_for(10)

    site.destroy("a1", "a2")
    assert wait_until(lambda: "leto recover" in site.status()[1], TIMEOUT_S)
    output = site.recover()

    assert "Let a3 continue without a1 and a2" in output
    assert [] == site.missing_keys(keys)
    site.assert_is_serving()


def test_two_damaged_nodes_and_a_lagging_third(new_site):
    site = new_site(["a1", "a2", "a3"])
    site.nodes["a3"].stop()
    site.writer.wait_for(30)
    for name in ("a1", "a2"):
        site.nodes[name].kill()
    keys = list(site.writer.acknowledged)
    for name, key in (("a1", keys[-20]), ("a2", keys[-10])):
        flip_bit(site.root / name, b"value-%b\r" % key[3:].encode())

    for node in site.all_nodes:
        node.start()
    assert wait_until(lambda: "a1 and a2 is damaged" in site.status()[1], TIMEOUT_S)
    assert "leto repair" in site.transcript[-1]
    output = site.recover()

    assert "(leto repair)" in output
    assert [] == site.missing_keys(keys)
    assert all(any((site.root / name).glob("set-aside-1/wal-*")) for name in site.nodes)
    site.assert_is_serving()


def test_a_lost_shard(new_site):
    site = new_site(["a1", "a2", "a3"], ["b1", "b2", "b3"])
    keys = list(site.writer.acknowledged)
    assert wait_until(lambda: any((site.root / "archive").glob("b1-*/*.backup")), TIMEOUT_S)
    site.writer.wait_for(100)

    site.destroy("b1", "b2", "b3")
    assert wait_until(lambda: "leto recover" in site.status()[1], TIMEOUT_S)
    output = site.recover("archive")

    assert "--stopped b1,b2,b3" in output
    assert [] == site.missing_keys(keys)
    assert [] == site.missing_keys([key for key in site.writer.acknowledged if key[1] == "b"])
    site.assert_is_serving()


@pytest.mark.parametrize(
    "release", [None, PREVIOUS_RELEASE], ids=["this release", "the previous one"]
)
def test_a_lost_shard_whose_survivors_have_just_restarted(new_site, tmp_path, monkeypatch, release):
    checkout = release and unpack(release, tmp_path / "earlier")

    @contextmanager
    def code_of_release():
        with monkeypatch.context() as patch:
            if checkout:
                patch.setenv("PYTHONSAFEPATH", "1")
                patch.setenv("PYTHONPATH", f"{checkout}:{checkout}/adapters")
            yield

    with code_of_release():  # so that the cluster has that release's command level
        site = new_site(["a1", "a2"], ["b1"])
    keys = list(site.writer.acknowledged)
    assert wait_until(lambda: any((site.root / "archive").glob("b1-*/*.backup")), TIMEOUT_S)
    site.writer.wait_for(100)
    survivors = [site.nodes["a1"], site.nodes["a2"]]

    def restart_survivors():
        with code_of_release():
            for node in survivors:
                node.kill()
            for node in survivors:
                node.start()
        assert wait_until(lambda: any(node.is_leading() for node in survivors), TIMEOUT_S)

    site.destroy("b1")
    site.before_recover = restart_survivors
    site.recover("archive")

    assert [] == site.missing_keys(keys)
    site.assert_is_serving()


def test_a_wrong_flushall_on_two_shards(new_site):
    site = new_site(["a1", "a2", "a3"], ["b1", "b2", "b3"])
    site.writer.wait_for(100)
    keys = list(site.writer.acknowledged)
    site.writer.wait_for(10)
    assert OK == site.execute(site.nodes["a1"], "FLUSHALL")
    site.writer.wait_for(50)
    assert keys == site.missing_keys(keys)

    found = site.leto("inspect", "archive", "--find", "flushall")[1]
    site.recover("archive", "--before", min(re.findall(r"\d{4}-\d\d-\d\dT\S+Z", found)))

    assert [] == site.missing_keys(keys)
    site.assert_is_serving()
    members = re.findall(r"^\d+-\d+ +\w+ +(\S+)", site.status()[1], re.MULTILINE)
    assert ["a1,a2,a3", "b1,b2,b3"] == members
