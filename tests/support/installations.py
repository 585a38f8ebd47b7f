"""Machines on a private network, on which Leto is installed as in "Operate a cluster".

Each machine has a network namespace and a root directory of its own, so that all use the default
ports and the paths of `examples/deploy`. Everything else in that root is a link to the real file
system. A user namespace holds it all, so nothing outside changes, and root is not needed.
`Machine.run` plays the parts of systemctl and scp. The network has no route out.
"""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from leto_adapters.processes import wait_until
from tests.support.deployments import HERE as EXAMPLES

TODAY = Path(__file__).parents[2]
TIMEOUT_S = 300

_OWN_DIRECTORIES = (
    "etc/leto",
    "var/lib/leto",
    "opt/leto/bin",
    "backups/archive",
    "operator",
    "real",
)
_NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
_NAME_SERVER = "10.0.0.254"
_NEW_NETWORK = ("unshare", "--map-root-user", "--net")


def write_program(path, checkout):
    """Write a `leto` command that runs the code in a checkout."""
    path.write_text(
        f"#!/bin/sh\nPYTHONPATH={shlex.quote(f'{checkout}:{checkout}/adapters')}"
        f' exec {shlex.quote(sys.executable)} -m leto_adapters.command_line "$@"\n'
    )
    path.chmod(0o755)


def can_create_machines():
    programs = ("unshare", "nsenter", "ip", "openssl")
    return all(map(shutil.which, programs)) and subprocess.call([*_NEW_NETWORK, "true"]) == 0


@pytest.fixture
def network(tmp_path):
    if not can_create_machines():
        pytest.skip("this needs Linux with user namespaces, iproute2 and openssl")
    with Network(tmp_path) as network:
        yield network


class Network(ExitStack):
    """A switch, a name server and a certificate authority. Closing it ends all processes."""

    serves_job_queues = False  # whether its nodes get the manual's further settings for those

    def __init__(self, directory):
        super().__init__()
        self.directory, self.machines = directory, {}
        self._pid = self.hold_namespaces(_NEW_NETWORK)
        _configure(
            self._pid,
            "link add switch address 02:00:00:00:00:01 type bridge",
            f"address add {_NAME_SERVER}/24 dev switch",
            "link set switch up",
        )
        self.records, self.unused_numbers = directory / "dns", count(101)
        self.records.mkdir()
        name_server = Path(__file__).with_name("name_server.py")
        self.spawn([*_enter(self._pid), sys.executable, name_server, _NAME_SERVER, self.records])
        self._sign("ca", "-addext keyUsage=keyCertSign")
        for name in ("password", "secret"):
            (directory / name).write_text(f"the-{name}-of-this-test\n")

    def spawn(self, command, **arguments):
        process = self.enter_context(subprocess.Popen(command, process_group=0, **arguments))
        self.callback(_kill, process)
        return process

    def hold_namespaces(self, command):
        """Return the id of a process that keeps the namespaces of an `unshare` command alive."""
        process = self.spawn(
            [*command, "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert process.stdout.readline()
        return process.pid

    def add_machine(self, name, number, *, is_pod=False):
        """Add the machine 10.0.0.`number`, or a `Pod`. Its certificate has only its own host."""
        address, link = f"10.0.0.{number}", f"port{number}"
        kind, host = (Pod, f"{name}.nodes") if is_pod else (Machine, address)
        pid = self.hold_namespaces([*_enter(self._pid), "unshare", "--net", "--mount", "--uts"])
        _configure(
            self._pid,
            f"link add {link} type veth peer name eth0 netns {pid}",
            f"link set {link} master switch up",
        )
        _configure(pid, "link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up")
        machine = self.machines[host] = kind(self, name, host, pid)
        self._sign(
            "node",
            "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
            f" -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName={'DNS' if is_pod else 'IP'}:{host}",
        )
        for file in ("password", "secret", "ca.crt", "node.crt", "node.key"):
            shutil.copy(self.directory / file, machine.path("/etc/leto"))
        return machine

    def _sign(self, name, flags):
        command = f"{_NEW_CERTIFICATE} -subj /CN={name} -keyout {name}.key -out {name}.crt {flags}"
        subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)


class Machine:
    """One machine, with the service `leto` and an operator's shell."""

    def __init__(self, network, name, host, pid):
        self.network, self.name, self.host = network, name, host
        self._root, self._service = network.directory / name, None
        self._enter = [*_enter(pid), "--mount", "--uts"]
        for directory in _OWN_DIRECTORIES:
            (self._root / directory).mkdir(parents=True)
        self.path("/etc/resolv.conf").write_text(f"nameserver {_NAME_SERVER}\n")
        self.path("/etc/nsswitch.conf").write_text("hosts: files dns\n")
        for directory in ("/", "/etc", "/opt", "/var", "/var/lib"):
            for real in Path(directory).glob("*"):
                with suppress(FileExistsError):
                    self.path(real).symlink_to(f"/real{real}")
        subprocess.run([*self._enter, "mount", "--rbind", "/", self.path("/real")], check=True)
        subprocess.run([*self._enter, "hostname", name], check=True)

    def path(self, path):
        """Return where the test finds a file of this machine."""
        return self._root / Path("/operator", path).relative_to("/")

    def install(self, checkout):
        """Make `leto` run the code in this directory."""
        write_program(self.path("/opt/leto/bin/leto"), checkout)

    def configure(self, checkout, join):
        """Install the settings of a checkout, with these machines in `join`."""
        text = (checkout / "examples/deploy/settings.toml").read_text("utf-8")
        if self.network.serves_job_queues and "overload-policy" not in text:
            text += 'overload-policy = "wait"\nleader-wait = "6s"\n'
        line = f"join = {[machine.host for machine in join]}"
        self.path("/etc/leto/settings.toml").write_text(re.sub("(?m)^join = .*", line, text))

    def spawn(self, line, log_name, **variables):
        with self.path(log_name).open("ab") as log:
            return self.network.spawn(
                self._shell(line, variables), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def run(self, line, exit_codes=(0,)):
        """Execute a line that the operator types, and return its output."""
        print(f"{self.name}$ {line}")  # noqa: T201 - a failure shows the whole session
        match shlex.split(line):
            case ["systemctl", "start", "leto"]:
                self._start_service()
            case ["systemctl", "stop", "leto"]:
                self._service.terminate()
                assert 0 == self._service.wait(TIMEOUT_S)
            case ["scp", "-rp", source, target]:
                host, path = source.split(":")
                remote = self.network.machines[host].path(path)
                subprocess.call(["cp", "-rp", remote, self.path(target)])  # files may vanish
            case _:
                done = subprocess.run(
                    self._shell(line, {"LETO_CONFIG": "/etc/leto/settings.toml"}),
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    text=True,
                    timeout=TIMEOUT_S,
                    check=False,
                )
                print(done.stdout, end="", flush=True)  # noqa: T201
                assert done.returncode in exit_codes
                return done.stdout
        return ""

    def lose_data_disk(self):
        _kill(self._service)
        subprocess.run(
            ["find", self.path("/var/lib/leto"), "-mindepth", "1", "-delete"], check=True
        )

    def set_firewall(self, chains):
        """Replace this machine's rules for nftables."""
        rules = f"flush ruleset\ntable ip test {{\n{chains}\n}}\n"
        subprocess.run([*self._enter, "nft", "-f", "-"], input=rules, text=True, check=True)

    def drop_all_packets(self):
        """Vanish without closing any connection, as after a power cut."""
        chains = [
            f"chain {hook} {{ type filter hook {hook} priority 0; policy drop; }}"
            for hook in ("input", "output")
        ]
        self.set_firewall("\n".join(chains))

    def reload(self):
        self._service.send_signal(signal.SIGHUP)

    def _start_service(self):
        """Run the unit's command, and wait for its notification, as systemd does."""
        unit = (EXAMPLES / "leto.service").read_text("utf-8")
        command = re.search("(?m)^ExecStart=(.+)", unit)[1].replace("%H", self.name)
        with (
            TemporaryDirectory(dir="/tmp") as directory,  # a socket needs a short path
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
        ):
            manager.bind(f"{directory}/notify")
            manager.settimeout(1)
            self._service = self.spawn(command, "leto.log", NOTIFY_SOCKET=f"{directory}/notify")
            while True:
                assert self._service.poll() is None, self.path("leto.log").read_text()
                with suppress(TimeoutError):
                    if b"READY=1" in manager.recv(4096):
                        return

    def _shell(self, line, variables):
        variables = {"PATH": f"/opt/leto/bin:{os.environ['PATH']}", **variables}
        return [
            *(*self._enter, "unshare", f"--root={self._root}", "--wd=/operator"),
            *("env", *[f"{name}={value}" for name, value in variables.items()]),
            *("sh", "-c", f"exec {line}"),
        ]


class Pod(Machine):
    """A machine with a host name, a read-only root, and a new address at each start of Leto."""

    def __init__(self, network, name, host, pid):
        super().__init__(network, name, host, pid)
        self._pid, self.address = pid, None
        for volume in map(self.path, ("/var/lib/leto", "/backups")):
            self._mount("--bind", volume, volume)
        for directory in map(self.path, ("/real/tmp", "/real/var/tmp", "/real", "/")):
            self._mount("--rbind", directory, directory)
            self._mount("-o", "remount,bind,ro", directory)

    def configure(self, checkout, join):
        super().configure(checkout, join)
        with self.path("/etc/leto/settings.toml").open("a") as settings:
            settings.write(f'advertise = "{self.host}"\n')

    def _mount(self, *arguments):
        subprocess.run([*self._enter, "mount", *arguments], check=True)

    def _start_service(self):
        self.address = f"10.0.0.{next(self.network.unused_numbers)}"
        _configure(self._pid, "address flush dev eth0", f"address add {self.address}/24 dev eth0")
        (self.network.records / self.host).write_text(self.address)
        super()._start_service()


def install(machines, checkout, join):
    """Install, configure and start Leto on these machines."""
    for machine in machines:
        machine.install(checkout)
        machine.configure(checkout, join)
    start_all(machines)


def start_all(machines):
    with ThreadPoolExecutor() as terminals:
        list(terminals.map(lambda machine: machine.run("systemctl start leto"), machines))


def await_health(machine, node_count):
    def is_healthy():
        status = machine.run("sh -c 'until s=$(leto status 2>&1); do sleep 4; done; echo \"$s\"'")
        return node_count == len(re.findall(r"(?m)^leto\d +(leader|follower) ", status))

    assert wait_until(is_healthy, timeout_s=TIMEOUT_S)


def make_leader(machine):
    if "raft_role:leader" not in machine.run("sh -c 'leto send INFO raft | grep raft_role'"):
        machine.run(f"leto send RAFT TRANSFER {machine.name}")


def _enter(pid):
    return ["nsenter", f"--target={pid}", "--preserve-credentials", "--user", "--net"]


def _configure(pid, *lines):
    subprocess.run(
        [*_enter(pid), "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True
    )


def _kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
