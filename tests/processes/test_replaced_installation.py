"""An upgrade replaces the installation while the old release still runs."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import lupa
import pytest
import redis

import leto
import leto_adapters
from leto.kv.lua.lupa_loader import has_jit
from leto_adapters.commands import backup, certs, export, status
from leto_adapters.processes import wait_until
from tests.support.certificates import flags_for
from tests.support.real_nodes import free_ports
from tests.support.redis_source import LIBRARY

SCRIPTS = {
    "return redis.call('incr', 'n')": 1,
    "return #string.gsub(cjson.encode({1, 2}), '%d', 'xx')": 7,
    "return cmsgpack.unpack(cmsgpack.pack(bit.bor(1, #struct.pack('>H', 1))))": 3,
    "return coroutine.wrap(function() coroutine.yield(loadstring('return 4')()) end)()": 4,
}
if has_jit():  # only LuaJIT runs such a function
    SCRIPTS["return (function(a, b, c, d, ...) return ... end)(1, 2, 3, 4, 5)"] = 5

PROGRAM = """
import asyncio, sys
from leto_adapters.replicated import Machine, replicate

class Visits(Machine, effects=True):
    total: int = 0

async def main():
    async with replicate(Visits(), name="a", directory="a", address=sys.argv[1]):
        print("started", flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.fixture
def installation(tmp_path, monkeypatch):
    """A copy of the packages, from which new processes import."""
    site = tmp_path / "site"
    for package in (leto, leto_adapters, lupa):
        shutil.copytree(Path(package.__file__).parent, site / package.__name__)
    (site / "leto_raft-1.0.dist-info").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONSAFEPATH", "1")
    return site


def test_a_running_node_needs_no_file_of_its_installation(installation, new_node, tmp_path):
    certs.create_certificates(tmp_path, [])
    (http_port,) = free_ports(1)
    services = (f"-http=127.0.0.1:{http_port}", f"-archive={tmp_path}/archive")
    node = new_node("id1", *services, *flags_for(tmp_path), "-tls-optional=yes")
    node.start()
    assert wait_until(node.is_ready, timeout_s=60), node.log.read_text()
    client = redis.Redis(port=node.port)
    address = ["-a", str(node.port)]

    shutil.rmtree(installation)

    assert list(SCRIPTS.values()) == [client.eval(script, 0) for script in SCRIPTS]
    client.function_load(LIBRARY)
    assert 1 == client.fcall("one", 0)
    assert client.restore("copy", 0, client.dump("n"))
    assert client.execute_command("COMMAND DOCS", "GET")
    assert client.execute_command("SNAPSHOT")
    for path in ("", "metrics", "readyz"):
        with urlopen(f"http://127.0.0.1:{http_port}/{path}") as page:
            assert page.read()
    assert 0 == backup.main([str(tmp_path / "backup"), *address])
    assert 0 == export.main([str(tmp_path / "dump.rdb"), *address])
    assert 0 == status.main([*address, "--cacert", str(tmp_path / "ca.crt")])
    node.process.send_signal(signal.SIGHUP)
    assert wait_until(lambda: "certificates reloaded" in node.log.read_text(), timeout_s=60)
    node.process.terminate()
    assert 0 == node.process.wait(60), node.log.read_text()


@pytest.mark.parametrize(
    "is_replaced",
    [
        False,
        pytest.param(
            True,
            marks=pytest.mark.xfail(
                reason="the node of a replicated object loads Redis's commands only when a client"
                " sends one, and so from a release that was installed meanwhile; restart the program"
                " right after the installation",
                raises=AssertionError,
            ),
        ),
    ],
)
def test_the_node_of_an_object_rejects_a_command_for_keys(installation, tmp_path, is_replaced):
    (port,) = free_ports(1)
    command = [sys.executable, "-c", PROGRAM, f"127.0.0.1:{port}"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE) as program:
        try:
            assert b"started\n" == program.stdout.readline()
            if is_replaced:
                shutil.rmtree(installation)

            with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
                client.sendall(b"GET a\r\n")
                reply = client.recv(1_000)
        finally:
            program.kill()

    assert reply.startswith(b"-ERR")
