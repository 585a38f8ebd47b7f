"""The README and the first tutorial, typed as they are printed, in a copy of the checkout."""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from leto_adapters.processes import wait_until
from tests.support.diffs import apply_diff
from tests.support.installation import copy_checkout, install
from tests.support.real_nodes import free_ports, is_free

pytestmark = pytest.mark.xdist_group("the default ports")

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
TUTORIAL = (ROOT / "docs/tutorial/a-cluster-in-ten-minutes.md").read_text()
PORTS = (5379, 6379, 7001, 7002, 7003, 7379, 15379, 16379, 17379)
PROMPT = re.compile(r"^127\.0\.0\.1:\d+> ?(.*)")


def blocks(page):
    """Each console block as its command and what the page shows below."""
    for block in re.findall(r"```console\n\$ (.*?)```", page, re.DOTALL):
        command, _, shown = block.partition("\n")
        yield command.partition("  #")[0].rstrip(), shown


class Terminals:
    """Runs commands in one folder; what does not end by itself runs until the test ends."""

    def __init__(self, folder, installed):
        self.folder = folder
        path = os.pathsep.join([str(installed / "bin"), os.environ["PATH"]])
        self._environment = {**os.environ, "PATH": path}
        self._environment.pop("PYTHONPATH", None)
        self.running = {}

    def run(self, command, typed=None):
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.folder,
            env=self._environment,
            input=typed,
            capture_output=True,
            text=True,
            check=False,
        )
        assert 0 == done.returncode, done.stderr
        return done.stdout

    def start(self, command):
        path = self.folder / f"screen{len(self.running)}"
        with path.open("wb") as screen:
            self.running[command] = subprocess.Popen(
                f"exec {command}",
                shell=True,
                cwd=self.folder,
                env=self._environment,
                stdout=screen,
                stderr=screen,
                # A shell's background jobs ignore Ctrl-C, and their children inherit that.
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
            )
        return path

    def stop(self, command):
        self.running[command].send_signal(signal.SIGINT)
        assert 0 == self.running.pop(command).wait(30)

    def redis_cli(self, command, shown):
        """Type what stands behind the prompts of the page, and compare all that is answered."""
        typed = [line[1] for line in map(PROMPT.match, shown.splitlines()) if line and line[1]]
        answers = [line for line in shown.splitlines() if not PROMPT.match(line)]
        said = self.run(command.replace("redis-cli", "redis-cli --no-raw"), "\n".join(typed))
        assert answers == said.splitlines()


@pytest.fixture(scope="module")
def installed(tmp_path_factory, pytestconfig):
    """A virtual environment with Leto, which by default is plain Python."""
    if pytestconfig.getoption("installed"):
        return Path(sys.prefix)
    folder = tmp_path_factory.mktemp("installed")
    install(folder, "sim")
    return folder


@pytest.fixture
def terminals(tmp_path, installed, pytestconfig):
    is_required = os.environ.get("CI") or pytestconfig.getoption("installed")
    if not wait_until(lambda: all(map(is_free, PORTS)), timeout_s=60 if is_required else 1):
        give_up = pytest.fail if is_required else pytest.skip
        give_up("something listens at the ports that the pages name")
    copy_checkout(tmp_path)
    terminals = Terminals(tmp_path, installed)
    yield terminals
    for process in terminals.running.values():
        process.send_signal(signal.SIGINT)  # the demo ends its nodes
    for process in terminals.running.values():
        process.wait(30)


def comes(is_so):
    return wait_until(is_so, timeout_s=60)


def role(terminals, port):
    return terminals.run(f"redis-cli -p {port} role; true").split("\n")[0]


@pytest.mark.smoke
@pytest.mark.usefixtures("redis_cli")
def test_the_readme_shows_a_failover_also_if_the_port_of_redis_is_taken(terminals, request):
    request.addfinalizer(socket.create_server(("127.0.0.1", 6379)).close)
    screen = terminals.start("python -m leto_adapters.demo")  # as `make demo` does
    assert comes(lambda: "cluster is ready" in screen.read_text())
    [leader] = re.findall(r"leader, process (\d+)", screen.read_text())
    ((_, session),) = [one for one in blocks(README) if one[0].startswith("redis-cli")]

    lines = f"$ redis-cli -p 5379 set greeting hello\n{session}".splitlines()
    for line, answer in zip(lines, [*lines[1:], ""], strict=True):
        if line.startswith("$ redis-cli"):
            said = terminals.run(line[2:].replace("redis-cli", "redis-cli --no-raw"))
            assert answer == said.strip()
        elif line.startswith("$ kill"):
            terminals.run(line[2:].replace("4711", leader))


def save_example(terminals, name):
    """Save the README's example with this file name in the terminals' folder."""
    [code] = re.findall(rf"```python\n(# {name}\n.*?)```", README, re.DOTALL)
    (terminals.folder / name).write_text(code)


@pytest.mark.smoke
def test_the_readme_shows_the_actions_of_the_core(terminals):
    save_example(terminals, "core.py")

    printed = terminals.run("python core.py")

    assert dict(blocks(README))["python core.py"] == printed


@pytest.mark.smoke
@pytest.mark.parametrize("command", ["pytest test_shop.py", "pytest --leto-races test_stock.py"])
def test_the_readme_shows_how_a_simulation_finds_a_bug(terminals, command):
    save_example(terminals, "shop.py")
    save_example(terminals, command.split()[-1])
    shown = dict(blocks(README))[command]

    printed = terminals.run(f"! {command}")

    assert [] == [part for part in shown.split("...\n") if part not in printed], printed


def test_the_readme_shows_the_repair_of_the_retry(terminals):
    save_example(terminals, "shop.py")
    save_example(terminals, "test_shop.py")
    [diff] = re.findall(r"```diff\n(.*?)```", README, re.DOTALL)
    file = terminals.folder / "test_shop.py"
    file.write_text(apply_diff(file.read_text(), diff))

    assert "1 passed" in terminals.run("pytest test_shop.py")


@pytest.mark.smoke
def test_the_readme_shows_a_client_that_survives_a_node(terminals):
    save_example(terminals, "shop.py")
    save_example(terminals, "order.py")
    sessions = re.findall(r"```console\n(\$ (?:ALL=|python order).*?)```", README, re.DOTALL)
    lines = "".join(sessions).splitlines()
    typed = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    script = terminals.folder / "typed.sh"
    script.write_text("\n".join(["trap 'kill $(jobs -p); wait' EXIT", *typed]))

    printed = terminals.run("bash typed.sh")

    assert [line for line in lines if not line.startswith("$ ")] == printed.splitlines()


def test_pytest_does_not_compile_an_installed_leto_again(terminals):
    (terminals.folder / "test_loaders.py").write_text(
        "import leto.raft, leto_adapters.errors, leto_sim.faults\n"
        "def test_loaders():\n"
        "    for module in (leto.raft, leto_adapters.errors, leto_sim.faults):\n"
        "        assert 'Rewriting' not in repr(module.__loader__)\n"
    )
    (terminals.folder / "pyproject.toml").unlink()  # it puts the sources on the path

    assert "1 passed" in terminals.run("pytest test_loaders.py")


@pytest.mark.thorough
def test_django_survives_a_dead_host_as_the_readme_says(terminals):
    [setting] = re.findall(r"```python\n(import os\s+DATABASES.*?)```", README, re.DOTALL)
    terminals.run(f"{sys.executable} -m django startproject shop .")
    with (terminals.folder / "shop" / "settings.py").open("a") as settings:
        settings.write(setting)
    ports = free_ports(6)
    addresses = [f"127.0.0.1:{port}" for port in ports[:3]]
    managers, servers = [], []
    for host, web_port in enumerate(ports[3:]):
        variables = (
            f"DB_DIRECTORY=data{host} DB_ADDRESS={addresses[host]}"
            f" DB_PEERS={','.join(addresses)} DB_SECRET=the-same-on-all-hosts"
        )
        managers.append(f"env {variables} {sys.executable} manage.py")
        servers.append(f"{managers[host]} runserver --noreload 127.0.0.1:{web_port}")
        terminals.start(servers[host])

    def shell(host, code):
        return terminals.run(f"{managers[host]} shell -c '{code}'")

    terminals.run(f"{managers[0]} migrate")
    shell(0, 'from django.contrib.auth.models import User; User.objects.create(username="ann")')
    terminals.running[servers[0]].kill()
    shell(1, 'from django.contrib.auth.models import User; User.objects.create(username="bob")')

    listed = shell(2, "from django.contrib.auth.models import User; print(*User.objects.all())")
    assert listed.endswith("ann bob\n")


@pytest.mark.usefixtures("redis_cli")
def test_the_first_tutorial_goes_as_it_is_printed(terminals):
    sessions = []
    for command, shown in blocks(TUTORIAL):
        if command.startswith("leto"):
            port = re.search(r'-listen ":(\d+)"', command)
            terminals.start(command)
            up = port[1] if port else "5379"
            assert comes(lambda up=up: "PONG" in terminals.run(f"redis-cli -p {up} ping; true"))
        elif command.startswith("redis-cli"):
            sessions.append((command, shown))
    at_first, at_second, after_the_end, leave = sessions
    first = next(iter(terminals.running))
    assert comes(lambda: "id3" in terminals.run("redis-cli -p 5379 info raft"))

    terminals.redis_cli(*at_first)
    terminals.redis_cli(*at_second)
    terminals.stop(first)
    assert comes(lambda: "master" in {role(terminals, port) for port in (6379, 7379)})
    if role(terminals, 7379) == "master":
        terminals.run("redis-cli -p 7379 raft transfer id2")
        assert comes(lambda: role(terminals, 6379) == "master")
    terminals.redis_cli(*after_the_end)
    terminals.start(first)
    assert comes(lambda: role(terminals, 5379) == "slave")
    assert leave[1].strip() == terminals.run(leave[0]).strip()
