"""Opening connections, and why there is none."""

import asyncio
import errno
import os
import socket
from contextlib import asynccontextmanager

import pytest

from leto_adapters.network import dialer
from leto_adapters.network.dialer import CannotConnect, connect
from leto_adapters.network.resolver import host_of

AddressInfo = tuple[int, int, int, str, tuple[str, int]]


@asynccontextmanager
async def listening_port():
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with server:
        yield server.sockets[0].getsockname()[1]


def resolve_to(monkeypatch, *addresses):
    def getaddrinfo(*_, **__):
        return [(2, 1, 6, "", address) for address in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


class Client(asyncio.Protocol):
    def __init__(self):
        self.ended = asyncio.Event()

    def connection_lost(self, exc):
        self.ended.set()


@pytest.mark.extended
async def test_connects_to_a_host_by_name():
    client = Client()
    async with listening_port() as port:
        await connect(f"localhost:{port}", lambda: client)
        await client.ended.wait()


@pytest.mark.extended
@pytest.mark.parametrize("host", ["a..b", "x" * 64 + ".org"])
def test_what_can_be_no_name_of_a_host_is_a_failure_too(host):
    assert f"DNS: {host} does not resolve (it is not a valid host name)" == str(
        failure(f"{host}:1")
    )


def failure(address):
    with pytest.raises(CannotConnect) as raised:
        asyncio.run(connect(address, asyncio.Protocol))
    return raised.value


@pytest.mark.parametrize(
    "errors, refused, reason",
    [
        ([errno.ECONNREFUSED, errno.ECONNREFUSED], True, "Connection refused"),
        (
            [errno.ECONNREFUSED, errno.EHOSTUNREACH],
            False,
            "No route to host at 10.0.0.1 or 10.0.0.2, the last answer of DNS",
        ),  # it may be alive
    ],
)
def test_only_a_refusal_by_every_address_is_one(monkeypatch, errors, refused, reason):
    attempts = iter(errors)

    async def create_connection(*_):
        number = next(attempts)
        raise OSError(number, os.strerror(number))

    resolve_to(monkeypatch, ("10.0.0.1", 1), ("10.0.0.2", 1))
    monkeypatch.setattr(asyncio.BaseEventLoop, "create_connection", create_connection)

    told = failure("two-addresses:1")

    assert (refused, reason) == (told.refused, str(told))


def test_an_unknown_host_is_told_as_such(monkeypatch):
    def getaddrinfo(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    unknown = failure("no-such-host:5379")

    assert (False, "DNS: no-such-host does not resolve (Name or service not known)") == (
        unknown.refused,
        str(unknown),
    )


@pytest.mark.extended
async def test_next_address_is_tried(monkeypatch):
    client = Client()
    async with listening_port() as port:
        resolve_to(monkeypatch, ("::1", port), ("127.0.0.1", port))
        await connect(f"two-addresses:{port}", lambda: client)
        await client.ended.wait()


@pytest.mark.extended
def test_silence_ends_after_the_time_limit(monkeypatch):
    async def silence(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(dialer, "DIAL_TIMEOUT_S", 0.01)
    monkeypatch.setattr(dialer, "_connect", silence)

    unanswered = failure("192.0.2.1:5379")

    assert not unanswered.refused
    assert "no answer within 0.01 s" == str(unanswered)


@pytest.mark.parametrize("address", ["nonsense", "::1:5379", "host:99999"])
def test_what_is_no_address_is_told_as_such(address):
    assert f"{address!r} is not an address" == str(failure(address))


@pytest.mark.parametrize(
    "where,host",
    [
        (("10.0.0.1", 1), "10.0.0.1"),
        (("fd77::1", 1, 0, 0), "fd77::1"),
        (("fe80::2", 1, 0, 1), f"fe80::2%{socket.if_indextoname(1)}"),
    ],
)
def test_a_link_local_address_keeps_its_scope(where, host):
    assert host == host_of(where)
