"""The commands that Leto prints work in a shell, also with TLS, a password and a secret."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from leto.server.addresses import Address
from leto_adapters.cluster_client.connection import Credentials, tls_context
from leto_adapters.commands import certs
from leto_adapters.commands.advice import redis_cli_tls_flags
from leto_adapters.importing.sentinels import Sentinel
from leto_adapters.importing.servers import Server
from leto_adapters.processes import wait_until
from tests.support.certificates import flags_for
from tests.support.real_nodes import free_ports, is_free
from tests.support.redis_source import program_of

PASSWORD, SECRET, OLD_PASSWORD = "the-password", "the-secret-of-this-test", "the-old-password"
ENVIRONMENT = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}


def shell(command, typed="", **variables):
    """Return the exit code and the output, which never has a password or the secret."""
    environment = os.environ | ENVIRONMENT | variables
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    run = subprocess.run(
        ["/bin/sh", "-c", command], input=typed, text=True, env=environment, check=False, **pipes
    )
    assert not re.search(f"{PASSWORD}|{SECRET}|{OLD_PASSWORD}", run.stdout)
    return run.returncode, run.stdout


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("etc") / "our cluster"
    certs.create_certificates(folder, [])
    (folder / "password").write_text(PASSWORD)
    return folder


@pytest.fixture(scope="module")
def node(new_node, folder):
    secure = (f"-requirepass={PASSWORD}", f"-secret={SECRET}", "-tls-auth-clients=yes")
    node = new_node("id1", *secure, *flags_for(folder))
    node.start()
    assert wait_until(lambda: shell(f"leto send {flags_of(node, folder)} SET a 1")[0] == 0, 60)
    return node


def flags_of(node, folder):
    files = {"password-file": "password", "cacert": "ca.crt", "cert": "client.crt"}
    flags = [f"--{flag}={folder / name}" for flag, name in (files | {"key": "client.key"}).items()]
    return shlex.join(["-a", str(node.port), *flags])


@pytest.fixture(scope="module")
def old_folder(tmp_path_factory):
    """The certificates of the old servers, which have another CA."""
    folder = tmp_path_factory.mktemp("old")
    certs.create_certificates(folder, [])
    return folder


@pytest.fixture
def start_old_server(old_folder, tmp_path):
    """Start a redis-server that needs TLS, a client certificate and a password; return its port."""
    servers = []

    def start(settings, *flags):
        (port,) = free_ports(1)
        (tmp_path / "redis.conf").write_text(
            f"bind 127.0.0.1\nport 0\ntls-port {port}\nrequirepass {OLD_PASSWORD}\ndir {tmp_path}\n"
            f"tls-cert-file {old_folder}/node.crt\ntls-key-file {old_folder}/node.key\n"
            f"tls-ca-cert-file {old_folder}/ca.crt\n{settings}\n"
        )
        command = [program_of("installed"), tmp_path / "redis.conf", *flags]
        servers.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        assert wait_until(lambda: not is_free(port), 60)
        return port

    yield start
    for server in servers:
        server.kill()
        server.wait()


@pytest.mark.usefixtures("redis_cli")
def test_the_command_of_the_banner_connects(node):
    command = re.search("try: (.*)", node.log.read_text())[1]

    assert "PONG" in shell(f"{command} PING", typed=f"{PASSWORD}\n")[1]


@pytest.mark.parametrize("command", ["status {}", "send {} PING", "recover {} --dry-run"])
def test_a_command_names_the_tls_flags_that_it_lacks(node, folder, command):
    path = shlex.quote(str(folder))
    flags = f"-a {node.port} --password-file {path}/password"

    assert "pass its CA to --cacert" in shell(f"leto {command.format(flags)}")[1]
    flags += f" --cacert {path}/ca.crt"
    assert "pass --cert and --key" in shell(f"leto {command.format(flags)}")[1]


def test_the_advice_of_a_waiting_node_bootstraps_its_cluster(new_node, folder):
    secure = (f"-requirepass={PASSWORD}", f"-secret={SECRET}", *flags_for(folder))
    nodes = [new_node(name, *secure) for name in ("id1", "id2", "dead")]
    for waiting in nodes[:2]:
        waiting.flags += ("-join", ",".join(f"127.0.0.1:{node.port}" for node in nodes))
        waiting.start()
    status = f"leto status {flags_of(nodes[0], folder)}"
    assert wait_until(lambda: "run leto send" in shell(status)[1], 60)

    assert (0, "OK\n") == shell(re.search("run (leto send.*)", shell(status)[1])[1])


def test_an_import_names_what_it_lacks_and_turns_eviction_on(
    node, folder, old_folder, start_old_server
):
    port = start_old_server("maxmemory-policy allkeys-lru")
    command = f"leto import rediss://127.0.0.1:{port} --replace {flags_of(node, folder)}"

    assert "pass its CA to --from-cacert" in shell(command)[1]
    command += f" --from-cacert {old_folder}/ca.crt"
    assert "add --from-cert and --from-key" in shell(command)[1]
    command += f" --from-cert {old_folder}/client.crt --from-key {old_folder}/client.key"
    assert "needs a password: set it in REDISCLI_AUTH" in shell(command)[1]
    _, output = shell(command, REDISCLI_AUTH=OLD_PASSWORD)

    assert (0, "OK\n") == shell(re.search("after the import:\n(.*)", output)[1])
    _, policy = shell(f"leto send {flags_of(node, folder)} CONFIG GET maxmemory-policy")
    assert "allkeys-lru" in policy


@pytest.mark.parametrize("url", ["redis://:{}/x@host", "reddis://:{}@host", "redis://:{}@host/x"])
def test_an_invalid_url_is_not_repeated_with_its_password(url):
    exit_code, output = shell(f"leto import {url.format(OLD_PASSWORD)}")

    assert 2 == exit_code
    assert "not a valid URL" in output


@pytest.mark.usefixtures("redis_cli")
def test_the_command_for_a_sentinel_connects(old_folder, start_old_server):
    address = Address("127.0.0.1", *free_ports(1))
    port = start_old_server(f"sentinel monitor old 127.0.0.1 {address.port} 1", "--sentinel")
    files = [old_folder / name for name in ("ca.crt", "client.crt", "client.key")]
    server = Server(address, Credentials(tls=tls_context(*files)), redis_cli_tls_flags(*files))

    command = Sentinel(Address("127.0.0.1", port), "old").find_remedy(server, 70)

    assert shell(command, typed=f"{OLD_PASSWORD}\n")[1].endswith("OK\n")


def test_a_restored_copy_is_open_only_to_its_machine(node, folder, tmp_path):
    shell(f"leto backup {tmp_path}/backup {flags_of(node, folder)}")
    _, output = shell(f"leto restore {tmp_path}/backup -id copy -raftdir '{tmp_path}/a copy'")
    (tmp_path / "cluster.toml").write_text('archive = "/backups/archive"')

    exit_code, settings = shell(
        f"{output.splitlines()[-1]} -show-settings", LETO_CONFIG=f"{tmp_path}/cluster.toml"
    )

    assert 0 == exit_code
    assert f'raftdir = "{tmp_path}/a copy"' in settings
    assert 'listen = "127.0.0.1' in settings
    assert 'raftbind = "127.0.0.1' in settings
    assert "/backups/archive" not in settings
