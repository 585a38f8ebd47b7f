"""Leto understands what `examples/deploy/` tells it, and is protected from the first line."""

import ctypes.util
import re
import shutil
import socket
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import yaml

from leto_adapters.processes import wait_until
from leto_adapters.startup.options import FLAGS, read_options
from tests.support.deployments import HERE, environments
from tests.support.real_nodes import new_node, start

__all__ = ["new_node"]

GUIDE = (HERE / "../../docs/how-to/run-on-kubernetes.md").read_text("utf-8")
PROTECTED_BY = {"requirepass", "secret", "tls-ca", "tls-cert", "tls-key"}


@pytest.mark.parametrize("name", ["compose.yaml", "statefulset.yaml"])
def test_containers_are_given_settings_that_exist_and_protect_them(name):
    for environment in environments(name).values():
        options = read_options([], environment)

        assert set(environment) <= {flag.variable for flag in FLAGS}
        assert PROTECTED_BY <= {flag for flag, value in options.values.items() if value}


def test_every_example_has_the_settings_that_the_manual_recommends_for_applications():
    recommended = {"standalone": "yes", "overload-policy": "reject", "leader-wait": "3s"}
    containers = [
        *environments("compose.yaml").values(),
        *environments("statefulset.yaml").values(),
    ]
    examples = [read_options([], environment) for environment in containers]
    examples.append(read_options([f"-config={HERE / 'settings.toml'}"], {}))

    for options in examples:
        assert recommended == {flag: options.values[flag] for flag in recommended}


def test_containers_have_a_memory_limit_a_health_check_and_a_fixed_image():
    compose = yaml.safe_load((HERE / "compose.yaml").read_text("utf-8"))
    *_, stateful_set = yaml.safe_load_all((HERE / "statefulset.yaml").read_text("utf-8"))
    (container,) = stateful_set["spec"]["template"]["spec"]["containers"]

    for service in compose["services"].values():
        assert service["mem_limit"]
        assert f"{service['environment']['LETO_HTTP']}/readyz" in service["healthcheck"]["test"][-1]
    assert re.search(r":\d[\d.]+$", container["image"])
    assert "IfNotPresent" == container["imagePullPolicy"]


def test_the_image_has_the_extras_of_the_commands_in_the_guide():
    project = tomllib.loads((HERE / "../../pyproject.toml").read_text("utf-8"))["project"]
    installed = (HERE / "../../tools/constraints/run.txt").read_text("utf-8")
    extras = project["optional-dependencies"]
    needed = [each for name in re.findall(r"leto (\w+)", GUIDE) for each in extras.get(name, ())]

    assert needed
    assert [] == [each for each in needed if f"\n{each.partition('>')[0]}==" not in installed]


def test_the_maintenance_pod_has_the_image_and_the_volumes_of_the_first_node():
    *_, stateful_set = yaml.safe_load_all((HERE / "statefulset.yaml").read_text("utf-8"))
    (node,) = stateful_set["spec"]["template"]["spec"]["containers"]
    claims = [each["metadata"]["name"] for each in stateful_set["spec"]["volumeClaimTemplates"]]
    pod = yaml.safe_load((HERE / "maintenance.yaml").read_text("utf-8"))["spec"]
    (container,) = pod["containers"]

    assert node["image"] == container["image"]
    assert [each for each in node["volumeMounts"] if each["name"] in claims] == container[
        "volumeMounts"
    ]
    assert [f"{name}-leto-0" for name in claims] == [
        volume["persistentVolumeClaim"]["claimName"] for volume in pod["volumes"]
    ]


def test_the_commands_for_containers_back_up_and_restore(new_node, tmp_path):
    data, backups = tmp_path / "data", tmp_path / "backups"
    backups.mkdir()
    node = new_node("id1", raftdir=str(data))

    def run(pattern, *arguments):
        """Run the command that matches in both files, with this test's directories."""
        texts = [(HERE / "compose.yaml").read_text("utf-8"), GUIDE]
        (command,) = {re.search(pattern, text)[0] for text in texts}
        command = command.replace("/var/lib/leto", str(data)).replace("/backups", str(backups))
        leto = "" if command.startswith("cd") else f"{sys.executable} -m leto_adapters.command_line"
        subprocess.run(["sh", "-c", " ".join([leto, command, *arguments])], check=True)

    start(node)
    node.execute("SET", "key", "saved")
    run(r"backup /backups/\S+", f"--address=127.0.0.1:{node.port}")
    node.execute("FLUSHALL")
    node.stop()

    run(r"cd /var/lib/leto [^']+")
    run(r"restore /backups/\S+ -raftdir \S+", "-id=id1")

    start(node)
    assert b"saved" == node.execute("GET", "key")
    assert [] != list(data.glob("old.*/wal-*"))


def test_a_node_notifies_systemd_when_it_serves(new_node, monkeypatch):
    assert "\nType=notify\n" in (HERE / "leto.service").read_text("utf-8")
    with (
        TemporaryDirectory() as directory,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(f"{directory}/notify")  # `tmp_path` can be too long for a socket
        manager.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", f"{directory}/notify")
        node = new_node("id1")

        node.start()
        while b"READY=1" not in manager.recv(4096).split(b"\n"):
            pass

    assert b"ready:1" in node.execute("INFO", "health")


def test_the_unit_starts_a_node_with_a_file_that_protects_it():
    unit = (HERE / "leto.service").read_text("utf-8")
    _, arguments = re.search(r"^ExecStart=(\S+) (.+)$", unit, re.MULTILINE).groups()

    options = read_options(
        arguments.replace("/etc/leto/settings.toml", str(HERE / "settings.toml")).split(), {}
    )

    assert PROTECTED_BY <= {flag for flag, value in options.values.items() if value}
    assert "10.0.0.1,10.0.0.2,10.0.0.3" == options.values["join"]


def test_the_settings_have_what_the_alerts_and_a_recovery_need():
    values = read_options([f"-config={HERE / 'settings.toml'}"], {}).values

    assert f'10.0.0.1{values["http"]}"' in (HERE / "../monitoring/prometheus.yaml").read_text()
    assert f"\nReadWritePaths=-{values['archive']}\n" in (HERE / "leto.service").read_text("utf-8")


def test_only_a_pod_that_is_named_as_stopped_waits(tmp_path):
    *_, stateful_set = yaml.safe_load_all((HERE / "statefulset.yaml").read_text("utf-8"))
    (container,) = stateful_set["spec"]["template"]["spec"]["initContainers"]
    command = [word.replace("/etc/leto-stopped", str(tmp_path)) for word in container["command"]]
    (tmp_path / "leto-1").touch()

    subprocess.run(command, env={"LETO_ID": "leto-0"}, check=True, timeout=60)
    with pytest.raises(subprocess.TimeoutExpired):
        subprocess.run(command, env={"LETO_ID": "leto-1"}, check=True, timeout=0.3)


def test_systemd_understands_all_of_the_unit(tmp_path):
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("systemd-analyze is not installed (Debian: systemd)")
    unit = tmp_path / "leto.service"
    text = (HERE / "leto.service").read_text("utf-8")
    unit.write_text(text.replace("/opt/leto/bin/leto", sys.executable))  # it has to be there

    verified = subprocess.run(
        [program, "verify", "--man=no", "--recursive-errors=no", unit],
        check=False,
        capture_output=True,
        text=True,
    )

    assert (0, "") == (verified.returncode, verified.stderr)


def test_a_node_serves_under_the_filter_of_the_unit(new_node, monkeypatch):
    program = shutil.which("systemd-analyze")
    if program is None or ctypes.util.find_library("seccomp") is None:
        pytest.skip("systemd-analyze is not installed (Debian: systemd)")

    def calls_in(*groups):
        listed = subprocess.run(
            [program, "syscall-filter", *groups], check=False, capture_output=True, text=True
        )
        names = re.findall(r"^    (@?[\w-]+)$", listed.stdout, re.MULTILINE)
        inner = [name for name in names if name.startswith("@")]
        return {name for name in names if name[0] != "@"} | (calls_in(*inner) if inner else set())

    unit = (HERE / "leto.service").read_text("utf-8")
    allowed, refused = re.findall(r"^SystemCallFilter=(.+)$", unit, re.MULTILINE)
    calls = calls_in("@default", *allowed.split()) - calls_in(*refused.removeprefix("~").split())
    assert "read" in calls
    assert "setpriority" not in calls
    filtered = Path(__file__).parents[1] / "support/filtered.py"
    node = new_node("id1")
    command = [sys.executable, "-m", "leto_adapters.command_line", *node.flags]

    with node.log.open("ab") as log:
        node.process = subprocess.Popen(
            [sys.executable, filtered, " ".join(calls), *command], stdout=log, stderr=log
        )

    assert wait_until(node.is_ready, timeout_s=30), node.log.read_text()
    assert 3 == node.execute("EVAL", "return #ARGV[1]", "0", "abc")
    assert 0 == node.stop()


def test_the_unit_keeps_what_a_node_does_not_need_from_it(tmp_path):
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("systemd-analyze is not installed (Debian: systemd)")

    judged = subprocess.run(
        [program, "security", "--offline=true", "--threshold=20", HERE / "leto.service"],
        check=False,
        capture_output=True,
        text=True,
    )

    assert 0 == judged.returncode, judged.stdout[-200:]  # at most 2.0 of 10
