"""A cluster that speaks TLS, met with the clients that people have."""

import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import redis

from leto.resp import ErrorReply
from leto_adapters.commands import certs, status
from leto_adapters.processes import wait_until
from tests.support.certificates import certificates, flags_for
from tests.support.real_nodes import start

__all__ = ["certificates"]


def test_tls_is_turned_on_and_certificates_are_renewed_while_a_cluster_serves(
    certificates, new_node, tmp_path, redis_cli
):
    shutil.copytree(certificates, tmp_path, dirs_exist_ok=True)
    tls = ("-writes", "forward", "-tls-auth-clients", "optional", *flags_for(tmp_path))
    first = new_node("id1")
    start(first)
    join = ("-join", f"127.0.0.1:{first.port}")
    others = [new_node(name, *join, *tls, "-tls-optional", "yes") for name in ("id2", "id3")]
    for node in others:
        start(node)  # it asks in plain words, too
    first.stop()
    first.flags += tls

    first.start()

    encrypted = {"ssl": True, "ssl_ca_certs": str(tmp_path / "ca.crt")}

    def connect(node):
        return redis.Redis(port=node.port, **encrypted)

    def serves(node):
        with suppress(redis.RedisError):
            return connect(node).set("a", node.name)

    def logs(text):
        return wait_until(lambda: text in first.log.read_text(), 10)

    assert wait_until(lambda: serves(first), 30), first.log.read_text()
    for node in others:
        assert serves(node)  # one of them has to ask the other
    asked = [redis_cli, "-p", str(first.port), "--tls", "--cacert", tmp_path / "ca.crt", "GET", "a"]
    assert b"id3\n" == subprocess.run(asked, capture_output=True, check=True).stdout
    with redis.RedisCluster("127.0.0.1", first.port, **encrypted) as cluster:
        assert cluster.set("b", "c")
    sentinel = redis.Sentinel([("127.0.0.1", first.port)], sentinel_kwargs=encrypted, **encrypted)
    with sentinel.master_for("mymaster") as master, sentinel.sentinels[0]:
        assert b"c" == master.get("b")
    assert ErrorReply(TLS_ALONE) == first.execute("PING")
    status_flags = [f"127.0.0.1:{first.port}", *client_flags(tmp_path)]
    assert wait_until(lambda: status.main(status_flags) == 0, 30)  # once all links are up
    settings = tmp_path / "leto.toml"
    settings.write_text(f'listen = {first.port}\ntls-ca = "{tmp_path / "ca.crt"}"')
    assert 0 == status.main(["--config", str(settings)])

    client = connect(first)
    connection = client.client_id()
    certs.create_certificates(tmp_path, [])
    first.signal(signal.SIGHUP)
    assert logs("certificates reloaded")
    (tmp_path / "node.crt").write_text("")
    first.signal(signal.SIGHUP)
    assert logs("cannot load the new certificates; keeping the old ones")
    assert connection == client.client_id()
    assert serves(first)


TLS_ALONE = "ERR this port speaks TLS: redis-cli --tls, or rediss:// in a URL"


def client_flags(directory):
    names = (("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key"))
    return [f"--{flag}={directory / name}" for flag, name in names]


def test_the_unix_socket_serves_without_tls_until_the_node_stops(certificates, new_node, redis_cli):
    with tempfile.TemporaryDirectory() as directory:  # a short path, as sockets need
        path = Path(directory, "leto.sock")
        node = new_node("id1", "-unixsocket", str(path), *flags_for(certificates))
        node.start()

        def set_key():
            command = [redis_cli, "-s", path, "SET", "a", "1"]
            return subprocess.run(command, capture_output=True, check=False).stdout == b"OK\n"

        assert wait_until(set_key, 60), node.log.read_text()
        assert 0 == node.stop()
        assert not path.exists()
