"""With the guide's settings, clients tell a machine that has died silently from a slow node."""

import re
import shlex
import shutil
import sys
import threading
import time
from pathlib import Path

import pytest

from leto_adapters.processes import wait_until
from tests.applications import recipes
from tests.support.installations import TODAY, await_health, make_leader, network, start_all

__all__ = ["network"]
pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

HERE = Path(__file__).parent
SERVICE = "10.0.0.200"
HANG_S = 120  # without the settings, Linux waits for a quarter of an hour
ENDPOINT_REMOVAL_S = 50  # Kubernetes' node-monitor-grace-period
MODES = ("busy", "idle")


@pytest.fixture(autouse=True)
def _serve_job_queues(network):
    network.serves_job_queues = True


def start_cluster(network, count):
    """Start nodes with the installation's settings, but the guide's password and no TLS."""
    nodes = [network.add_machine(f"leto{number}", number) for number in range(1, count + 1)]
    for node in nodes:
        node.install(TODAY)
        node.configure(TODAY, join=nodes if count > 1 else [])
        settings = node.path("/etc/leto/settings.toml")
        settings.write_text(re.sub(r"(?m)^tls-.*", "", settings.read_text()))
        node.path("/etc/leto/password").write_text(recipes.OPTIONS["password"])
    start_all(nodes)
    await_health(nodes[0], count)
    return nodes


def start_python(machine, *arguments):
    command = shlex.join([sys.executable, str(HERE / "dead_machine_clients.py"), *arguments])
    command = f"unshare --pid --fork --kill-child {command}"  # RQ's jobs leave the process group
    machine.spawn(command, f"{'-'.join(arguments)}.log", C_FORCE_ROOT="1", PYTHONPATH=TODAY)


def route_service(machine, nodes):
    """Give new connections to these nodes at random, as kube-proxy does."""
    targets = ", ".join(f"{index} : {node.host}" for index, node in enumerate(nodes))
    machine.set_firewall(
        f"chain service {{ type nat hook output priority -100; ip daddr {SERVICE} tcp dport 6379"
        f" dnat to numgen random mod {len(nodes)} map {{ {targets} }} : 5379; }}"
    )


def await_work(files):
    """Return the time at which each client has next done some work, by its name."""
    times = {}
    for file in files:
        file.unlink(missing_ok=True)

    def find_missing():
        for file in filter(Path.exists, files):
            times.setdefault(file.name, time.monotonic())
        return [file.name for file in files if file.name not in times]

    assert wait_until(lambda: not find_missing(), HANG_S), find_missing()
    return times


@pytest.mark.skipif(not all(map(shutil.which, ["nft", "haproxy"])), reason="needs nft and haproxy")
@pytest.mark.parametrize("front", ["service", "slow service", "haproxy", "sentinel"])
def test_busy_and_idle_clients_leave_a_dead_machine(network, node_js, front):
    nodes = start_cluster(network, 3)
    make_leader(nodes[0 if front == "sentinel" else 1])
    python, javascript = network.add_machine("python", 98), network.add_machine("javascript", 99)
    host = {"haproxy": "10.0.0.97", "sentinel": "sentinel"}.get(front, SERVICE)
    if front == "haproxy":
        balancer = network.add_machine("balancer", 97)
        balancer.path("leto.cfg").write_text(
            f"global\n maxconn 100\n{recipes.HAPROXY} balance first\n"
        )
        balancer.spawn("haproxy -f leto.cfg", "haproxy.log")
    else:
        retries = re.search(r"net\.ipv4\.tcp_retries2=(\d+)", recipes.GUIDE)[1]
        javascript.run(f"sh -c 'echo {retries} >/proc/sys/net/ipv4/tcp_retries2'")
    for machine in (python, javascript):
        route_service(machine, nodes[:1])
        machine.path("wake").touch()
    workers = ["rq", "celery"]
    start_python(python, "producers", host)
    for worker in workers:
        for mode in MODES:
            start_python(python, worker, host, mode)
    command = [node_js, str(HERE / "dead_machine_clients.mjs"), host, recipes.IOREDIS]
    javascript.spawn(shlex.join(command), "clients.log")
    clients = {python: ["redis-py", "subscriber", *workers], javascript: ["ioredis", "bullmq"]}
    files = [
        machine.path(f"{name}-{mode}")
        for machine, names in clients.items()
        for name in names
        for mode in MODES
    ]
    await_work(files)
    for machine in clients:
        machine.path("wake").unlink()
    time.sleep(5)

    nodes[0].drop_all_packets()
    died_at = time.monotonic()
    for machine in clients:
        route_service(machine, nodes)
        delay_s = ENDPOINT_REMOVAL_S if front == "slow service" else 0
        removal = threading.Timer(delay_s, route_service, [machine, nodes[1:]])
        removal.start()
        network.callback(removal.cancel)
    time.sleep(5)
    for machine in clients:
        machine.path("wake").touch()

    print({name: round(at - died_at) for name, at in await_work(files).items()})  # noqa: T201


def test_only_a_held_pipeline_that_exceeds_the_socket_buffers_can_be_repeated(network):
    (node,), machine = start_cluster(network, 1), network.add_machine("python", 98)
    counts = {"one-command": 1, "pipeline": 8_000, "bulk-pipeline": 8_000}  # 32 MB
    for name, count in counts.items():
        start_python(machine, name, node.host, str(count))
    assert wait_until(lambda: all(machine.path(name).exists() for name in counts), HANG_S)

    node.run("leto send CLIENT PAUSE 25000 WRITE")
    machine.path("wake").touch()

    assert wait_until(lambda: all(machine.path(name).read_text() for name in counts), HANG_S)
    results = {name: int(machine.path(name).read_text()) for name in counts}
    assert 1 == results["one-command"]
    assert 8_000 == results["bulk-pipeline"]
    assert results["pipeline"] > 8_000, "the guide's warning about bulk writes is outdated"
