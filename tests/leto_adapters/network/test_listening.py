"""Binding the listening ports."""

import socket
import stat
from pathlib import Path

import pytest

from leto.server.addresses import Address
from leto_adapters.network import listening
from leto_adapters.network.listening import CannotListen, listen, listen_on_unix_socket


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def close(sockets):
    for opened in sockets:
        opened.close()


NO_IPV6 = pytest.mark.skipif(not listening._has_ipv6(), reason="this machine has no IPv6")


@pytest.mark.extended
@pytest.mark.parametrize("local", ["127.0.0.1", pytest.param("::1", marks=NO_IPV6)])
def test_no_host_means_every_interface(local):
    port = free_port()

    sockets = listen(Address("", port))

    socket.create_connection((local, port)).close()
    close(sockets)


def test_machine_without_ipv6_listens_on_ipv4(monkeypatch):
    monkeypatch.setattr(listening, "_has_ipv6", lambda: False)

    sockets = listen(Address("", free_port()))

    assert [socket.AF_INET] == [opened.family for opened in sockets]
    close(sockets)


def test_used_port_is_refused():
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = other.getsockname()[1]

        with pytest.raises(CannotListen) as refusal:
            listen(Address("127.0.0.1", port))

    assert refusal.value.in_use
    assert f"cannot listen on 127.0.0.1:{port}: the port is in use" == str(refusal.value)


def test_port_used_on_one_interface_is_refused_and_lets_go_of_the_others():
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = other.getsockname()[1]
        with pytest.raises(CannotListen):
            listen(Address("", port))

    close(listen(Address("", port)))


def test_what_can_be_no_name_of_a_host_is_refused():
    with pytest.raises(CannotListen, match=r"^'a\.\.b' is not a valid host name$") as refusal:
        listen(Address("a..b", 5379))

    assert not refusal.value.in_use


def test_host_of_another_machine_is_refused():
    with pytest.raises(CannotListen, match=r"cannot listen on 192\.0\.2\.1:5379: ") as refusal:
        listen(Address("192.0.2.1", 5379))

    assert not refusal.value.in_use


@pytest.fixture
def socket_file(tmp_path, monkeypatch):
    """Return a relative path, because the absolute one may be too long for a socket."""
    monkeypatch.chdir(tmp_path)
    return Path("leto.sock")


@pytest.mark.extended
def test_a_unix_socket_replaces_a_stale_file_and_removes_its_own(socket_file):
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(socket_file))

    with listen_on_unix_socket(str(socket_file), 0o660), socket.socket(socket.AF_UNIX) as client:
        client.connect(str(socket_file))
        assert 0o660 == stat.S_IMODE(socket_file.stat().st_mode)

    assert not socket_file.exists()


@pytest.mark.extended
def test_a_unix_socket_in_use_is_left_alone(socket_file):
    with listen_on_unix_socket(str(socket_file), 0o700):
        with pytest.raises(CannotListen) as error, listen_on_unix_socket(str(socket_file), 0o700):
            pass

        assert error.value.in_use
        assert socket_file.is_socket()


@pytest.mark.parametrize("path", ["leto.sock", "missing/leto.sock", "x" * 200])
def test_an_unusable_path_for_a_unix_socket_is_an_error_and_deletes_nothing(socket_file, path):
    socket_file.write_text("data")

    with pytest.raises(CannotListen, match=path) as error, listen_on_unix_socket(path, 0o700):
        pass

    assert not error.value.in_use
    assert "data" == socket_file.read_text()
