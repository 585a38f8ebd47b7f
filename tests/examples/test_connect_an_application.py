"""The guide "Connect an application", typed as it is printed, and the recipes for HAProxy."""

import os
import re
import shutil
import subprocess
import tomllib

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from tests.support.pages import DOCS, run_in_shell
from tests.support.real_nodes import free_ports, new_node

__all__ = ["new_node"]
GUIDE = (DOCS / "how-to/connect-an-application.md").read_text()
REFERENCE = (DOCS / "reference/clients.md").read_text()
# A new node votes after a few heartbeats, which pass while a reader types.
WAIT_FOR_THREE_VOTERS = (
    "until leto status --config settings.toml -a 127.0.0.1:7001 | grep -c ' follower ' | grep -qx 2"
    "; do sleep 0.1; done"
)
WAIT_FOR_A_LEADER = (
    "until leto send --config settings.toml -a 127.0.0.1:7001 GET visits >/dev/null 2>&1"
    "; do sleep 0.1; done"
)


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL)


def test_the_installation_has_the_settings_of_the_guide():
    recommended = tomllib.loads(blocks(GUIDE, "toml")[0])
    installed = tomllib.loads((DOCS.parent / "examples/deploy/settings.toml").read_text())

    for name in "standalone", "overload-policy", "leader-wait":
        assert recommended.get(name) == installed.get(name)


@pytest.mark.thorough
@pytest.mark.xdist_group("the default ports")
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="redis-cli is not installed")
def test_the_steps_print_what_the_guide_shows_and_each_client_connects(tmp_path):
    (tmp_path / "settings.toml").write_text(blocks(GUIDE, "toml")[0])
    (tmp_path / "visit.py").write_text(blocks(GUIDE, "python")[0])
    (tmp_path / "clients.py").write_text("".join(blocks(GUIDE, "python")))
    lines = "".join(blocks(GUIDE, "console")).splitlines()
    typed = [line[2:] for line in lines if line.startswith("$ ")]
    shown = [line for line in lines if not line.startswith("$ ")]
    typed.insert(typed.index("kill -9 %2 %3; sleep 5"), WAIT_FOR_THREE_VOTERS)

    output = run_in_shell(
        "\n".join([*typed, WAIT_FOR_A_LEADER, "python clients.py"]), tmp_path, timeout_s=300
    )

    assert [*shown, "2", "3"] == [line for line in output.splitlines() if "Killed" not in line]


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")
@pytest.mark.parametrize("page", [GUIDE, REFERENCE], ids=["any node", "the leader"])
def test_haproxy_finds_a_node_that_has_a_password(page, new_node, tmp_path):
    port, http_port = free_ports(2)
    node = new_node("id1", "-requirepass=secret", f"-http=127.0.0.1:{http_port}")
    node.start()
    recipe = re.sub(r"10\.0\.0\.\d:5379", f"127.0.0.1:{node.port}", blocks(page, "text")[0])
    recipe = recipe.replace(":6379", f"127.0.0.1:{port}").replace("port 9379", f"port {http_port}")
    log = "global\n    maxconn 20\n    log stdout format raw local0\n"
    (tmp_path / "haproxy.cfg").write_text(
        f"{log}{recipe}    log global\n    option log-health-checks\n"
    )

    with subprocess.Popen(
        ["haproxy", "-f", tmp_path / "haproxy.cfg"],
        env=os.environ | {"PASSWORD": "secret"},
        stdout=subprocess.PIPE,
        text=True,
    ) as haproxy:
        try:
            assert any("succeeded" in line for line in haproxy.stdout)
            retry = Retry(ConstantBackoff(0.5), 60)
            with redis.Redis("127.0.0.1", port, password="secret", retry=retry) as client:
                assert client.set("key", "value")
        finally:
            haproxy.kill()
