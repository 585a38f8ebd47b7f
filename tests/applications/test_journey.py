"""The life of the manual's installation, with Celery workers that are never restarted.

Each node has its own machine, archive and certificate. The operator types what Leto prints.
The same happens in pods, whose names DNS caches for 30 s.
"""

import re
import shlex
import sys
import time
from pathlib import Path

import pytest

from leto_adapters.processes import wait_until
from tests.support.installations import (
    TIMEOUT_S,
    TODAY,
    Pod,
    await_health,
    install,
    make_leader,
    network,
)
from tests.support.name_server import CACHE_S
from tests.support.releases import PREVIOUS_RELEASE, unpack

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(2400)]

__all__ = ["network"]


@pytest.fixture(autouse=True)
def _serve_job_queues(network):
    network.serves_job_queues = True


class Shop:
    """A producer and a worker, which know only one node."""

    def __init__(self, machine, node, tag):
        self._machine, self._node, self._tag = machine, node, tag
        self._processes = {
            role: machine.spawn(
                self._command(role), f"{tag}.{role}", C_FORCE_ROOT="1", PYTHONPATH=TODAY
            )
            for role in ("producer", "worker")
        }

    def _command(self, role):
        program = Path(__file__).with_name("journey_shop.py")
        return shlex.join([sys.executable, str(program), role, self._node.host, self._tag])

    def recorded(self, name):
        path = self._machine.path(f"{self._tag}.{name}")
        return set(map(int, path.read_text().split())) if path.exists() else set()

    def read_orders(self):
        reply = self._node.run(f"leto send SMEMBERS {{{self._tag}}}orders")
        return set(map(int, re.findall(r"(?m)\d+$", reply)))

    def await_new_job(self):
        newest = max(self.recorded("stored"), default=0)

        def is_shipped():
            for role, process in self._processes.items():
                assert process.poll() is None, self._machine.path(
                    f"{self._tag}.{role}"
                ).read_text()[-3000:]
            return max(self.recorded("shipped"), default=0) > newest

        assert wait_until(is_shipped, timeout_s=TIMEOUT_S)


def assert_working(shops):
    for shop in shops:
        shop.await_new_job()
        acknowledged = shop.recorded("stored")
        assert set() == acknowledged - shop.read_orders()


def restart_each(machines, change):
    for machine in machines:
        change(machine)
        machine.run("systemctl stop leto")
        machine.run("systemctl start leto")
        await_health(machine, len(machines))


def roll(pods, application, min_ready_s=0):
    """Replace each pod as Kubernetes does, and fail if a ready one cannot write meanwhile."""
    program = shlex.join([sys.executable, str(Path(__file__).with_name("journey_writer.py"))])

    def start_writer(pod):
        log = application.path(f"{pod.address}.pauses")
        log.write_text("")
        process = application.spawn(f"{program} {pod.address}", log.name)
        assert wait_until(log.read_text, timeout_s=TIMEOUT_S)  # it has seen /readyz
        return process, log

    def stop_writer(process, log):
        process.terminate()
        assert 0 == process.wait(TIMEOUT_S), log.read_text()
        return float(log.read_text().split()[-1])

    writers, pauses_s = {pod: start_writer(pod) for pod in pods}, []
    for pod in reversed(pods):
        pauses_s.append(stop_writer(*writers[pod]))
        pod.run("systemctl stop leto")
        pod.run("systemctl start leto")
        writers[pod] = start_writer(pod)
        time.sleep(min_ready_s)
    pauses_s += [stop_writer(*writer) for writer in writers.values()]
    print(f"the longest pause through a ready node: {max(pauses_s):.2f} s")  # noqa: T201
    await_health(pods[0], len(pods))


def recover(here, command):
    """Run `leto recover`, and do what it says until it is done. Return all that it has printed."""
    transcript = ""
    for _ in range(15):
        output = here.run(command, exit_codes=(0, 1, 3))
        transcript += output
        if "The cluster has recovered" in output:
            return transcript
        if copy := re.search(r"(?s)Needed:.*run `(scp .+?)`, and pass (\S+)", output):
            here.run(copy[1])
            command += f" {copy[2]}"
        elif earlier := re.search(r"does not undo .* (--before \S+)", output):
            command = re.sub(r"--before \S+", earlier[1], command)
        elif consent := re.search(
            r"(?m)^Nothing more was changed.* (?:with|add) (--.*yes)", output
        ):
            command += f" {consent[1]}"
        else:
            assert "Your next steps:" in output
            steps, command = output.split("Your next steps:\n")[1].split("Then continue here:")
            command = command.strip()
            for host, lines in re.findall(r"On (.+):\n((?:    .+\n)+)", steps):
                machine = here if host == "this host" else here.network.machines[host]
                for line in lines.splitlines():
                    machine.run(line.strip())
            if isinstance(here, Pod) and "systemctl start" in steps:
                time.sleep(CACHE_S)  # without --wait, the command would ask for the starts again
    raise AssertionError("the recovery does not end")


def lose_majority(survivor, *others):
    """The survivor leads, so that it has every acknowledged write."""
    make_leader(survivor)
    for machine in others:
        machine.lose_data_disk()
    time.sleep(15)  # longer than any request waits for a leader
    assert "leto recover shows what to do" in survivor.run("leto status", exit_codes=(1,))


def undo_flush(machine):
    """Roll back to the time in this machine's archive, which is that of only one shard."""
    search = (
        "sh -c 'until leto inspect /backups/archive --find flushall | grep Z; do sleep 1; done'"
    )
    moment = re.search(r"(\S+Z) FLUSHALL", machine.run(search))[1]
    return recover(machine, f"leto recover --before {moment}")


@pytest.mark.parametrize("in_pods", [False, True], ids=["machines", "pods"])
def test_workers_outlive_an_upgrade_a_split_a_lost_majority_and_a_rollback(
    network, in_pods, tmp_path
):
    nodes = [network.add_machine(f"leto{number}", number, is_pod=in_pods) for number in range(1, 7)]
    first, lower, upper = nodes[0], nodes[:3], nodes[3:]
    install(lower, unpack(PREVIOUS_RELEASE, tmp_path / "previous"), join=lower)
    await_health(first, 3)
    # The split will move the tag "a" away from its shop's node.
    application = network.add_machine("application", 100)
    shops = [Shop(application, nodes[0], "b"), Shop(application, nodes[1], "a")]
    assert_working(shops)

    restart_each(lower, lambda machine: machine.install(TODAY))
    first.run("leto upgrade")
    if in_pods:
        for pod in lower:
            pod.configure(TODAY, join=lower)
        roll(lower, application)
    else:
        restart_each(lower, lambda machine: machine.configure(TODAY, join=lower))
    assert_working(shops)

    install(upper, TODAY, join=lower)
    await_health(first, 6)
    first.run("leto split leto4 leto5 leto6 --slot 8192")
    for machine in nodes:
        machine.configure(TODAY, join=nodes if machine in lower else upper + lower)
    if in_pods:
        roll(nodes, application, min_ready_s=5)  # as the manual says for shards
    assert_working(shops)

    lose_majority(*lower)
    transcript = recover(first, "leto recover")
    await_health(first, 6)
    assert_working(shops)

    before_flush = [shop.recorded("stored") for shop in shops]
    first.run("leto send FLUSHALL")
    first.run("leto send SET after-the-flush 1")
    transcript += undo_flush(upper[0])
    await_health(first, 6)
    for shop, orders in zip(shops, before_flush, strict=True):
        shop.await_new_job()
        assert set() == orders - shop.read_orders()
    assert first.run("leto send EXISTS after-the-flush").strip().endswith("0")
    transcript += upper[0].run("leto recover") + first.run("leto recover")
    assert [] == re.findall(r".*(?:127\.0\.0\.1|--history).*", transcript)
