"""Replay two weeks of incidents in minutes, to check that the operations manual covers them.

Three machines (network namespaces, each with its own disk and clock) are set up as the manual says,
and run an earlier release. Nodes are restarted as by `examples/deploy/leto.service`. Prometheus
evaluates the alerts of `examples/monitoring`, with minutes shortened to seconds, and an application
writes throughout.

The incidents are: an upgrade, a downgrade and a second upgrade; all disks fill up and are emptied;
a certificate expires; a clock is wrong; one machine is off for a long time; all machines are off;
two disks are lost while the third machine reboots; all data is flushed by mistake and restored from
a backup. For each one, its alert must fire and resolve, all acknowledged writes must survive, and
only commands from the manual may be used. `--only` selects incidents by a word of their names.

Run it as root on Linux, in a full clone, with Debian's `prometheus`, `faketime`, `redis-tools` and
`openssl`.
"""

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Generator, Sequence
from datetime import timedelta
from pathlib import Path

import attrs
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks.support.cluster import scratch_directory
from benchmarks.support.hosts import Host, can_step_clocks, hosts
from benchmarks.support.processes import Failure, Program
from benchmarks.support.report import parser, run, table
from leto_adapters.commands import certs
from leto_adapters.processes import wait_until

ROOT = Path(__file__).parents[2]
EARLIER_RELEASE = "3a5db37dec870ed359c67581ff12c24ca49928fa"  # at command level 3
NEVER_REPEATED = (2, 4, 5)  # exit codes after which the systemd unit does not restart a node
WATCHER_PORT = 9090
HEALS_WITHIN_S = 90.0
FILLS_WITHIN_S = 180.0
MIB = 1 << 20


@attrs.define(kw_only=True)
class Machine:
    """A host, its installed release, and a thread that restarts its node as systemd would."""

    host: Host
    log: Path
    # Selects the installed release.
    environment: dict[str, str] = attrs.field(factory=dict[str, str])
    is_on: bool = False
    _unit: threading.Thread | None = None
    _process: subprocess.Popen[bytes] | None = None

    @property
    def name(self) -> str:
        """The node's name."""
        return f"leto{self.host.number}"

    @property
    def etc(self) -> Path:
        """The directory that stands in for /etc/leto."""
        return self.host.directory / "etc"

    @property
    def data(self) -> Path:
        """The directory that stands in for /var/lib/leto."""
        return self.host.directory / "data"

    def install(self, cluster: Path) -> None:
        """Copy the files that the manual lists to this machine. The CA's key is not copied."""
        self.etc.mkdir(exist_ok=True)
        for name in ("password", "secret", "ca.crt", "node.crt", "node.key"):
            shutil.copy(cluster / name, self.etc)
        settings = (cluster / "settings.toml").read_text()
        settings = settings.replace("/etc/leto", str(self.etc)).replace(
            "/var/lib/leto", str(self.data)
        )
        (self.etc / "settings.toml").write_text(settings)

    def switch_on(self) -> None:
        """Start the node, like `systemctl start leto` or a boot."""
        self.is_on = True
        self._unit = threading.Thread(target=self._keep_running, daemon=True)
        self._unit.start()

    def switch_off(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Stop the node, like `systemctl stop leto`, or like a power failure with SIGKILL."""
        self.is_on = False
        if self._process is not None:
            self._process.send_signal(number)
        if self._unit is not None:
            self._unit.join(30)

    def restart(self) -> None:
        """Restart the node, like `systemctl restart leto`."""
        self.switch_off()
        self.switch_on()

    def kill(self) -> None:
        """Kill the node's process, which is then restarted automatically."""
        assert self._process is not None, "the node is not running"
        self._process.kill()

    def last_lines(self) -> str:
        """Return the last lines of the node's log."""
        return "\n".join(self.log.read_text().splitlines()[-6:]) if self.log.exists() else ""

    def _keep_running(self) -> None:
        command = [sys.executable, "-m", "leto_adapters.command_line", "-id", self.name]
        command += ["-config", str(self.etc / "settings.toml")]
        while self.is_on:
            with self.log.open("ab") as output:
                self._process = subprocess.Popen(
                    self.host.inside(command),
                    env={**os.environ, **self.environment},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    process_group=0,
                )
            if self._process.wait() in NEVER_REPEATED:
                return
            time.sleep(1)  # RestartSec


@attrs.define
class Application:
    """A client that appends numbers to a list through any node, and records acknowledgements."""

    execute: Callable[..., object]
    acknowledged: set[int] = attrs.field(factory=set[int])
    has_to_stop: threading.Event = attrs.field(factory=threading.Event)
    has_to_pause: threading.Event = attrs.field(factory=threading.Event)

    def run(self) -> None:
        """Append numbers until `has_to_stop` is set."""
        number = 0
        while not self.has_to_stop.wait(0.05):
            if self.has_to_pause.is_set():
                continue
            number += 1
            with contextlib.suppress(redis.RedisError):
                self.execute("RPUSH", "numbers", str(number))
                self.acknowledged.add(number)

    def missing(self) -> set[int]:
        """Return the acknowledged numbers that are not in the list."""
        found: list[object] = []

        def look() -> bool:
            with contextlib.suppress(redis.RedisError):
                found.append(self.execute("LRANGE", "numbers", "0", "-1"))
            return bool(found)

        if not wait_until(look, HEALS_WITHIN_S):
            raise Failure("could not read the list from any node")
        assert isinstance(found[0], list)
        return self.acknowledged - {int(number) for number in found[0]}


@attrs.frozen(kw_only=True)
class Fortnight:
    """The result of the replay."""

    days: Sequence[tuple[str, float, str]]  # incident, seconds until recovery, alerts
    acknowledged: int
    violations: Sequence[str]

    def lines(self) -> Sequence[str]:
        """Format a row for each incident."""
        rows = [(what, f"{took_s:.0f} s", alerts) for what, took_s, alerts in self.days]
        return [
            *table(("incident", "recovered after", "alerts that fired and resolved"), rows),
            f"{self.acknowledged} writes were acknowledged",
        ]


class Operator:
    """An operator who runs three machines by following the operations manual."""

    def __init__(self, machines: Sequence[Machine], scratch: Path) -> None:
        self.machines = machines
        self.scratch = scratch
        self.cluster = scratch / "cluster"
        self.days: list[tuple[str, float, str]] = []
        self.earlier = _earlier_release(scratch)

    # --- procedures from the manual ------------------------------------------------------

    def leto(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a `leto` subcommand with the settings of the first machine."""
        return subprocess.run(
            [sys.executable, "-m", "leto_adapters.command_line", *arguments],
            env={**os.environ, "LETO_CONFIG": str(self.machines[0].etc / "settings.toml")},
            capture_output=True,
            text=True,
            check=False,
        )

    def must(self, *arguments: str) -> None:
        """Run a `leto` subcommand, and raise `Failure` if it fails."""
        done = self.leto(*arguments)
        if done.returncode:
            raise Failure(f"leto {arguments[0]}: {done.stderr}")

    def cli(self, *words: str, at: Machine | None = None) -> str:
        """Run the manual's `cli` against the machine `at`, or else the first one that replies."""
        password = (self.cluster / "password").read_text().strip()
        for machine in self.machines if at is None else [at]:
            command = ["redis-cli", "-h", machine.host.address, "-p", "5379", "--tls"]
            command += ["--cacert", str(self.cluster / "ca.crt"), *words]
            answered = subprocess.run(
                command,
                env={**os.environ, "REDISCLI_AUTH": password},
                capture_output=True,
                text=True,
                timeout=30,
                check=False,
            )
            if answered.returncode == 0 and "not connect" not in answered.stderr:
                return answered.stdout.strip()
        raise Failure("no node answers redis-cli")

    def client(self, machine: Machine) -> redis.Redis:
        """Return a client that is configured as the manual recommends for applications."""
        return redis.Redis(
            host=machine.host.address,
            port=5379,
            password=(self.cluster / "password").read_text().strip(),
            ssl=True,
            ssl_ca_certs=str(self.cluster / "ca.crt"),
            socket_timeout=5,
            socket_connect_timeout=2,
            retry=Retry(NoBackoff(), 0),
        )

    def set_up(self, environment: dict[str, str]) -> None:
        """Set up a cluster with TLS and passwords, on the release that `environment` selects."""
        addresses = [machine.host.address for machine in self.machines]
        self.must("certs", str(self.cluster), *addresses)
        for name in ("password", "secret"):
            (self.cluster / name).write_bytes(
                subprocess.check_output(["openssl", "rand", "-hex", "32"])
            )
        settings = (ROOT / "examples/deploy/settings.toml").read_text()
        # The earlier release lacks the settings for applications, and the clients count errors.
        settings = settings.partition("# For applications")[0].replace("10.0.0.", "10.77.0.")
        settings += 'writes = "forward"\ndiskreserve = "32mb"\n'
        (self.cluster / "settings.toml").write_text(settings)
        for machine in self.machines:
            machine.install(self.cluster)
            machine.environment = environment
            machine.switch_on()
        self.wait_until_well()

    def wait_until_well(self, within_s: float = HEALS_WITHIN_S) -> None:
        """Wait until `leto status` succeeds."""
        if not wait_until(lambda: self.leto("status").returncode == 0, timeout_s=within_s):
            status = self.leto("status")
            raise Failure(f"leto status still fails:\n{status.stdout}{status.stderr}")

    def change_release(self, environment: dict[str, str]) -> None:
        """Switch to another release with a rolling restart."""
        for machine in self.machines:
            machine.environment = environment
            machine.restart()
            self.wait_until_well()

    # --- incidents -----------------------------------------------------------------------

    @contextlib.contextmanager
    def accident(self, what: str, *alerts: str) -> Generator[None]:
        """Time the incident in the block, until the cluster is healthy and `alerts` resolve."""
        print(f"{what} ...", file=sys.stderr, flush=True)
        began = time.monotonic()
        yield
        self.wait_until_well()
        if alerts and not wait_until(lambda: not firing() & set(alerts), timeout_s=HEALS_WITHIN_S):
            raise Failure(f"{what}: still firing: {firing()}")
        self.days.append((what, time.monotonic() - began, ", ".join(alerts) or "none"))

    def await_alerts(self, *alerts: str, within_s: float = 60) -> None:
        """Wait until all of these alerts are firing."""
        if not wait_until(lambda: set(alerts) <= firing(), timeout_s=within_s):
            raise Failure(f"{set(alerts) - firing()} did not fire; firing: {firing()}")


def firing() -> set[str]:
    """Return the names of the alerts that are firing in Prometheus."""
    with urllib.request.urlopen(f"http://127.0.0.1:{WATCHER_PORT}/api/v1/alerts") as answer:
        alerts = json.load(answer)["data"]["alerts"]
    return {alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"}


def _earlier_release(scratch: Path) -> dict[str, str]:
    packed = subprocess.run(
        ["git", "archive", EARLIER_RELEASE, "leto", "adapters"],
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    if packed.returncode:
        raise Failure(f"this is not a full clone: it lacks {EARLIER_RELEASE}")
    (scratch / "earlier").mkdir()
    subprocess.run(["tar", "-x"], cwd=scratch / "earlier", input=packed.stdout, check=True)
    return {
        "PYTHONSAFEPATH": "1",
        "PYTHONPATH": f"{scratch}/earlier:{scratch}/earlier/adapters",
    }


@contextlib.contextmanager
def watched(machines: Sequence[Machine], scratch: Path) -> Generator[None]:
    """Run Prometheus with the example alerts, with their minutes shortened to seconds."""
    alerts = (ROOT / "examples/monitoring/alerts.yaml").read_text()
    alerts = alerts.replace("interval: 5s", "interval: 1s")
    (scratch / "alerts.yaml").write_text(re.sub(r"for: (\d+)m", r"for: \1s", alerts))
    targets = [f"{machine.host.address}:9379" for machine in machines]
    settings = {
        "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [{"job_name": "leto", "static_configs": [{"targets": targets}]}],
    }
    (scratch / "prometheus.yaml").write_text(json.dumps(settings))
    command = ["prometheus", f"--config.file={scratch}/prometheus.yaml"]
    command += [
        f"--storage.tsdb.path={scratch}/tsdb",
        f"--web.listen-address=127.0.0.1:{WATCHER_PORT}",
    ]
    watcher = Program(name="prometheus", command=command, log=scratch / "prometheus.log")
    watcher.start()
    try:
        yield
    finally:
        watcher.stop()


def _upgrade(operator: Operator, _application: Application) -> None:
    with operator.accident("an upgrade and a downgrade"):
        operator.change_release({})
        operator.change_release(operator.earlier)
    with operator.accident("the upgrade again, and RAFT UPGRADE"):
        operator.change_release({})
        if operator.cli("RAFT", "UPGRADE") != "OK":
            raise Failure("RAFT UPGRADE is refused")


def _fill_the_disks(operator: Operator, application: Application) -> None:
    alert = "LetoNodeCannotServe"
    with operator.accident("the application fills all disks, and empties them", alert):
        numbers = itertools.count(1)

        def fill() -> bool:
            """Write a value, and return whether the alert fires. A snapshot may free space."""
            with contextlib.suppress(redis.RedisError):
                application.execute("SET", f"large {next(numbers)}", "x" * MIB)
            return alert in firing()

        if not wait_until(fill, FILLS_WITHIN_S):
            raise Failure(f"{alert} did not fire; firing: {firing()}")
        for each in range(1, next(numbers)):
            _insist(application, "DEL", f"large {each}")
        _insist(application, "SET", "a", "b")


def _let_a_certificate_end(operator: Operator, _application: Application) -> None:
    machine = operator.machines[1]
    addresses = [each.host.address for each in operator.machines]
    alerts = ("LetoCertificateEnds", "LetoNodeIsDown")
    with operator.accident("a certificate expires while its node is down", *alerts):
        lasts, certs._CERTIFICATE_VALIDITY = certs._CERTIFICATE_VALIDITY, timedelta(seconds=100)  # noqa: SLF001 - there is no public setting for this
        try:
            certs.create_certificates(operator.cluster, addresses)
        finally:
            certs._CERTIFICATE_VALIDITY = lasts  # noqa: SLF001
        ends_at = time.monotonic() + 100
        machine.install(operator.cluster)
        operator.await_alerts("LetoCertificateEnds", within_s=90)
        time.sleep(max(0, ends_at - time.monotonic()))
        machine.kill()
        operator.await_alerts("LetoNodeIsDown")
        operator.leto("certs", str(operator.cluster), *addresses)
        for each in operator.machines:
            each.install(operator.cluster)


def _mistake_the_time(operator: Operator, _application: Application) -> None:
    if not can_step_clocks():
        return
    host = operator.machines[2].host
    with operator.accident("a clock is wrong by a minute", "LetoClockIsOff"):
        host.step_clock(60)
        operator.await_alerts("LetoClockIsOff")
        host.step_clock(0)


def _lose_machines(operator: Operator, application: Application) -> None:
    machine = operator.machines[2]
    alerts = ("LetoNodeIsDown", "LetoNodeIsAway", "LetoSurvivesNoLoss")
    with operator.accident("a machine is off for a long time", *alerts):
        machine.switch_off(signal.SIGKILL)
        operator.await_alerts(*alerts)
        for number in range(200):
            _insist(application, "SET", f"meanwhile {number}", "x" * 100_000)
        machine.switch_on()
    alerts = ("LetoHasNoLeader", "LetoNodeIsDown")
    with operator.accident("all machines are off at once", *alerts):
        for machine in operator.machines:
            machine.switch_off(signal.SIGKILL)
        operator.await_alerts(*alerts)
        for machine in operator.machines:
            machine.switch_on()


def _lose_two_disks(operator: Operator, application: Application) -> None:
    *lost, survivor = operator.machines
    with operator.accident("two disks are lost while the third machine reboots", "LetoHasNoLeader"):
        for command in ("ACL SETUSER guest on >welcome ~* +@all", "SNAPSHOT", "ACL DELUSER guest"):
            operator.cli(*command.split())
        application.has_to_pause.set()
        time.sleep(2)  # let the survivor receive all acknowledged writes
        for machine in operator.machines:
            machine.switch_off(signal.SIGKILL)
        for machine in lost:
            shutil.rmtree(machine.data)
            machine.switch_on()
        operator.await_alerts("LetoHasNoLeader")
        _expect(operator, "may hold the data", "the machines without data do not wait")
        survivor.switch_on()
        if not wait_until(lambda: _is_let_in(operator, survivor), HEALS_WITHIN_S):
            raise Failure("the operator cannot log in to the survivor")
        if "WRONGPASS" not in operator.cli("AUTH", "guest", "welcome", at=survivor):
            raise Failure("a deleted user can log in to the survivor")
        command = ["RAFT", "RECOVER", "LOST", *[machine.name for machine in lost]]
        if not wait_until(lambda: operator.cli(*command, at=survivor) == "OK", HEALS_WITHIN_S):
            raise Failure("RAFT RECOVER is refused")
        application.has_to_pause.clear()


def _expect(operator: Operator, words: str, failure: str) -> None:
    """Wait until the error output of `leto status` contains `words`."""
    if not wait_until(lambda: words in operator.leto("status").stderr, HEALS_WITHIN_S):
        raise Failure(f"{failure}: {operator.leto('status')}")


def _is_let_in(operator: Operator, machine: Machine) -> bool:
    with contextlib.suppress(Failure):
        return operator.cli("PING", at=machine) == "PONG"
    return False


def _flush_and_restore(operator: Operator, application: Application) -> None:
    first, *others = operator.machines
    with operator.accident("all data is flushed, then restored from a backup", "LetoHasNoLeader"):
        application.has_to_stop.set()
        time.sleep(1)
        backup = str(operator.scratch / "leto.backup")
        operator.must("backup", backup)
        operator.cli("FLUSHALL")
        for machine in operator.machines:
            machine.switch_off()
            machine.data.rename(machine.data.with_name("before"))
        operator.await_alerts("LetoHasNoLeader")
        operator.must("restore", backup, "-raftdir", str(first.data), "-id", first.name)
        first.switch_on()
        if not wait_until(lambda: first.name in operator.leto("status").stdout, HEALS_WITHIN_S):
            raise Failure("the restored node does not serve")
        for machine in others:
            machine.switch_on()


def _insist(application: Application, *words: str) -> None:
    """Retry a command until it succeeds."""
    if not wait_until(lambda: _is_done(application, *words), HEALS_WITHIN_S):
        raise Failure(f"{words[0]} still fails after retries")


def _is_done(application: Application, *words: str) -> bool:
    with contextlib.suppress(redis.RedisError):
        return application.execute(*words) is not None
    return False


ACCIDENTS = {
    "upgrade": _upgrade,
    "full disks": _fill_the_disks,
    "certificate": _let_a_certificate_end,
    "clock": _mistake_the_time,
    "lost machines": _lose_machines,
    "lost disks": _lose_two_disks,
    "restore": _flush_and_restore,
}


def measure(directory: Path | None, only: str) -> Fortnight:
    """Replay the incidents whose names contain `only`."""
    accidents = {name: happen for name, happen in ACCIDENTS.items() if only in name}
    violations: list[str] = []
    with scratch_directory(directory) as scratch, hosts(3, scratch) as made:
        machines = [Machine(host=host, log=scratch / f"leto{host.number}.log") for host in made]
        operator = Operator(machines, scratch)
        clients: list[redis.Redis] = []

        def ask(*words: str) -> object:
            """Send a command, and try the next node if the connection fails."""
            for _ in clients:
                try:
                    return clients[0].execute_command(*words)
                except redis.ConnectionError, redis.TimeoutError:
                    clients.append(clients.pop(0))
                    if words[0] not in {"SET", "DEL", "LRANGE"}:
                        raise  # it may have been applied, and is not idempotent
            raise redis.ConnectionError("no node answers")

        application = Application(ask)
        writer = threading.Thread(target=application.run, daemon=True)
        try:
            with watched(machines, scratch):
                operator.set_up(operator.earlier if "upgrade" in accidents else {})
                clients += [operator.client(machine) for machine in machines]
                writer.start()
                for happen in accidents.values():
                    happen(operator, application)
                if missing := application.missing():
                    violations.append(f"{len(missing)} acknowledged writes are missing")
        except Failure as failure:
            violations.append(str(failure))
            violations += [f"{machine.name}: {machine.last_lines()}" for machine in machines]
        finally:
            application.has_to_stop.set()
            for machine in machines:
                machine.switch_off(signal.SIGKILL)
        return Fortnight(
            days=operator.days, acknowledged=len(application.acknowledged), violations=violations
        )


def main() -> int:
    """Parse the flags and replay the incidents."""
    flags = parser(__doc__)
    flags.add_argument("--only", default="", metavar="WORD", help=", ".join(ACCIDENTS))
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, arguments.only), as_json=arguments.json, within_s=3_600
    )


if __name__ == "__main__":
    sys.exit(main())
