"""TCP and UDP between simulated hosts."""

import asyncio
import errno
import select
import socket
import ssl
import time

import pytest

from leto_sim.hosts import HostWorld

PORT = 80


def shout(address=""):
    """Reply to each connection, after the end of its stream, with its data in upper case."""
    with socket.create_server((address, PORT)) as listener:
        while True:
            connection, _ = listener.accept()
            with connection, connection.makefile("rb") as file:
                connection.sendall(file.read().upper())


def request(host, data=b"a"):
    with socket.create_connection((host, PORT), timeout=5) as connection:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        return connection.makefile("rb").read()


def with_server(test, main=shout, *arguments):
    def run(w):
        w.hosts[0].start(main, *arguments)
        time.sleep(1)
        return test(w)

    return HostWorld(2).run(run)


@pytest.mark.parametrize("size", [0, 1, 1_000_000])
def test_a_reply_follows_a_half_close(size):
    assert b"A" * size == with_server(lambda _: request("n1", b"a" * size))


def test_a_loopback_address_is_closed_to_other_hosts():
    def main():
        listener = socket.create_server(("127.0.0.1", PORT))
        client = socket.create_connection(("localhost", PORT))
        time.sleep(5)
        return listener.accept()[1][0], client.getpeername()

    def test(w):
        with pytest.raises(ConnectionRefusedError):
            request("n1")
        time.sleep(10)
        return w.hosts[0].result

    assert ("127.0.0.1", ("127.0.0.1", PORT)) == with_server(test, main)


def test_a_kill_ends_connections_and_a_power_loss_is_silent():
    def test(w):
        outcomes = []
        for crash in (w.hosts[0].kill, w.hosts[0].cut_power):
            connection = socket.create_connection(("n1", PORT))
            crash()
            outcomes.append(bool(select.select([connection], [], [], 60)[0]))
            w.hosts[0].start()
            time.sleep(1)
        return outcomes, request("n1")

    assert ([True, False], b"A") == with_server(test)


def test_a_partition_separates_hosts_but_not_the_test():
    def test(w):
        reconnect = w.isolate(w.hosts[0])
        w.hosts[1].start(request, "n1", restarts=True)
        time.sleep(10)
        during = type(w.hosts[1].error), request("n1")
        reconnect()
        time.sleep(10)
        return during, w.hosts[1].result

    assert ((TimeoutError, b"A"), b"A") == with_server(test)


def test_writing_to_a_peer_that_has_closed_fails():
    def main():
        with socket.create_server(("", PORT)) as listener:
            listener.accept()  # dropping the socket closes it

    def test(_):
        connection = socket.create_connection(("n1", PORT))
        assert b"" == connection.recv(1)
        connection.send(b"a")
        with pytest.raises(BrokenPipeError):
            connection.send(b"b")

    with_server(test, main)


def test_a_peer_that_does_not_read_blocks_the_sender():
    def main():
        with socket.create_server(("", PORT)):
            time.sleep(100)

    def test(_):
        with pytest.raises(TimeoutError):
            socket.create_connection(("n1", PORT), timeout=5).sendall(bytes(2_000_000))

    with_server(test, main)


def test_a_port_is_bound_only_once():
    def test(_):
        with socket.create_server(("", PORT)), pytest.raises(OSError, match="in use") as caught:
            socket.create_server(("", PORT))
        socket.create_server(("", PORT))
        return caught.value.errno

    assert errno.EADDRINUSE == HostWorld(1).run(test)


def test_datagrams_are_lost_and_duplicated_on_request():
    def main():
        udp = socket.socket(type=socket.SOCK_DGRAM)
        for number in range(200):
            udp.sendto(bytes([number]), ("test", PORT))

    def test(w):
        udp, poll, received = socket.socket(type=socket.SOCK_DGRAM), select.poll(), []
        udp.bind(("", PORT))
        poll.register(udp, select.POLLIN)
        w.lose_packets(0.2, duplication=0.2)
        w.hosts[0].start(main)
        while poll.poll(1_000):
            received.append(udp.recv(1))
        return received

    received = HostWorld(1).run(test)

    assert 120 < len(set(received)) < min(200, len(received))
    assert received != sorted(received)


def test_tls_runs_and_its_random_bytes_stay_out_of_the_digest():
    def context(protocol):
        anonymous = ssl.SSLContext(protocol)
        anonymous.check_hostname, anonymous.verify_mode = False, ssl.CERT_NONE
        anonymous.maximum_version = ssl.TLSVersion.TLSv1_2
        anonymous.set_ciphers("AECDH:@SECLEVEL=0")
        return anonymous

    async def main():
        tls = context(ssl.PROTOCOL_TLS_SERVER)
        server = await asyncio.start_server(lambda _, out: out.write(b"hi\n"), port=PORT, ssl=tls)
        await server.serve_forever()

    async def test(w):
        reader, _ = await asyncio.open_connection("n1", PORT, ssl=context(ssl.PROTOCOL_TLS_CLIENT))
        return await reader.readline(), w.digest

    first, again = with_server(test, main), with_server(test, main)

    assert b"hi\n" == first[0]
    assert first == again
