"""TLS between real sockets, on asyncio's own loop and on uvloop's, and the files it needs."""

import asyncio
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
from datetime import timedelta

import pytest
import uvloop
from cryptography import x509

from leto.server.world import Port
from leto_adapters import command_line, logs
from leto_adapters.commands import certs, recover, status
from leto_adapters.network.certificates import AuthClients, Tls, describe_ssl_error
from leto_adapters.network.dialer import CannotConnect, connect
from leto_adapters.network.tls import AcceptedStream, DialledStream, HandshakeQueue
from leto_adapters.runtime import disk
from leto_adapters.startup.option_values import read_cluster_secrets
from leto_adapters.startup.reload import Reloader
from tests.support.certificates import certificates, files_in, flags_for

__all__ = ["certificates"]

MUCH = b"x" * 3_000_000


@pytest.fixture
def logged(monkeypatch):
    lines = []
    monkeypatch.setattr(logs, "write", lambda order: lines.append(dict(order.fields)))
    return lines


class End(asyncio.Protocol):
    """One end of a connection: says something, or answers in capitals when all was said."""

    def __init__(self, says=b""):
        self.heard = b""
        self.says = says
        self.ended = asyncio.get_running_loop().create_future()

    def connection_made(self, transport):
        self.transport = transport
        if self.says:
            transport.write(self.says)
            transport.write_eof()

    def data_received(self, data):
        self.heard += data
        if not data.isalpha():
            self.transport.close()  # as a node that expects no TLS

    def eof_received(self):
        if not self.says:
            asyncio.get_running_loop().call_soon(self.answer)
        return not self.says

    def answer(self):
        self.transport.write(self.heard.upper())
        self.transport.close()

    def connection_lost(self, exc):
        self.ended.set_result(exc)


@asynccontextmanager
async def listening(port, tls):
    """The number of a port that speaks TLS, or does not."""
    handshakes = HandshakeQueue()

    def accept():
        return End() if tls is None else AcceptedStream(End(), tls, port, handshakes)

    server = await asyncio.get_running_loop().create_server(accept, "127.0.0.1")
    async with server:
        yield server.sockets[0].getsockname()[1]


@pytest.mark.extended
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize(
    "dials, listens",
    [("always", "always"), ("optional", "always"), ("optional", "never"), ("never", "optional")],
)
async def test_nodes_understand_each_other_while_tls_is_turned_on(
    dials, listens, certificates, new_loop
):
    tls = {
        "never": None,
        "optional": Tls(files_in(certificates, is_optional=True)),
        "always": Tls(files_in(certificates)),
    }
    end = End(MUCH)

    async with listening(Port.PEER, tls[listens]) as port:
        await connect(f"127.0.0.1:{port}", lambda: end, tls[dials])
        await end.ended

    assert MUCH.upper() == end.heard


@pytest.mark.extended
async def test_a_node_that_needs_tls_talks_to_no_other(certificates):
    async with listening(Port.PEER, None) as port:
        with pytest.raises(CannotConnect, match="closed during the TLS handshake"):
            await connect(f"127.0.0.1:{port}", End, Tls(files_in(certificates)))


@pytest.mark.extended
@pytest.mark.parametrize(
    "options, ports",
    [
        ({}, (Port.PEER,)),
        ({"auth_clients": AuthClients.OPTIONAL}, (Port.PEER,)),
        ({"auth_clients": AuthClients.YES}, (Port.PEER, Port.CLIENT)),
        ({"auth_clients": AuthClients.YES, "is_optional": True}, ()),
    ],
)
def test_the_node_is_told_which_ports_require_a_certificate(certificates, options, ports):
    events = []

    Reloader(Tls(files_in(certificates, **options)), lambda: (), events.append)

    assert [ports] == [event.certificate_ports for event in events]


@pytest.mark.extended
@pytest.mark.parametrize(
    "shown, reason",
    [
        ("nothing", "it presented no certificate"),
        ("client", "it presented a certificate that is valid only for clients"),
        ("stranger", "the certificate is signed by a different CA"),
    ],
)
async def test_only_nodes_come_in_where_nodes_talk(shown, reason, certificates, tmp_path, logged):
    certs.create_certificates(tmp_path, [])
    context = ssl.create_default_context(cafile=certificates / "ca.crt")
    if shown != "nothing":
        files = files_in(certificates, "client") if shown == "client" else files_in(tmp_path)
        context.load_cert_chain(files.certificate, files.key)

    async with listening(Port.PEER, Tls(files_in(certificates))) as port:
        for _ in range(5):
            with suppress(OSError):
                reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
                with closing(writer):
                    assert b"" == await reader.read()

    assert [(reason, count) for count in (1, 2, 4)] == [
        (line["reason"], line["count"]) for line in logged
    ]


class Wire(asyncio.Transport):
    """One end of a connection that cuts what it carries into pieces, wherever that is."""

    def __init__(self, piece_bytes):
        super().__init__()
        self.piece_bytes = piece_bytes
        self.is_closed = False

    @classmethod
    def between(cls, accepted, dialled, piece_bytes):
        ends = cls(piece_bytes), cls(piece_bytes)
        for own, far, stream in zip(ends, reversed(ends), (accepted, dialled), strict=True):
            own.far = far
            own.stream = stream
        for end in ends:
            end.stream.connection_made(end)

    def write(self, data):
        for begin in range(0, len(data), self.piece_bytes):
            piece = data[begin : begin + self.piece_bytes]
            asyncio.get_running_loop().call_soon(self.far.stream.data_received, piece)

    def write_eof(self):
        asyncio.get_running_loop().call_soon(self.far.stream.eof_received)

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.stream.connection_lost, None)
            asyncio.get_running_loop().call_soon(self.far.close)

    def is_closing(self):
        return self.is_closed

    def get_extra_info(self, name, default=None):
        return default


@pytest.mark.extended
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("piece_bytes", [3, 1_000, 1_000_000])
async def test_records_come_in_any_pieces(version, piece_bytes, certificates):
    tls = Tls(files_in(certificates))
    tls.dial_context.maximum_version = version
    end = End(MUCH[:20_000])
    accepted = AcceptedStream(End(), tls, Port.PEER, HandshakeQueue())

    Wire.between(accepted, DialledStream(end, tls.dial_context), piece_bytes)
    await end.ended

    assert end.says.upper() == end.heard


async def test_a_large_message_does_not_enlarge_the_buffers_of_openssl(certificates, monkeypatch):
    """These buffers never shrink, so their peak is what an idle connection costs."""
    sizes = []

    def measuring(method):
        def call(stream, *arguments):
            sizes.append(stream._incoming.pending)
            result = method(stream, *arguments)
            sizes.append(len(result or b""))
            return result

        return call

    for name in ("_encrypt", "_decrypt"):
        monkeypatch.setattr(AcceptedStream, name, measuring(getattr(AcceptedStream, name)))
    tls = Tls(files_in(certificates))
    end = End(b"x" * 300_000)
    accepted = AcceptedStream(End(), tls, Port.CLIENT, HandshakeQueue())

    Wire.between(accepted, DialledStream(end, tls.dial_context), 100_000)
    await end.ended

    assert end.says.upper() == end.heard
    assert max(sizes) < 34_000


class SmallRecords(ssl.SSLObject):
    """As OpenSSL writes for a client that has no room for more."""

    def write(self, data):
        return super().write(data[:512])


async def test_a_client_that_takes_small_records_misses_nothing(certificates):
    tls = Tls(files_in(certificates))
    tls.accept_context(Port.CLIENT).sslobject_class = SmallRecords
    end = End(MUCH[:10_000])
    accepted = AcceptedStream(End(), tls, Port.CLIENT, HandshakeQueue())

    Wire.between(accepted, DialledStream(end, tls.dial_context), 1_000_000)
    await end.ended

    assert end.says.upper() == end.heard


def test_an_error_without_a_reason_is_described_by_its_message():
    error = ssl.SSLError(1, "[SSL] record layer failure (_ssl.c:2580)")
    error.reason = None

    assert "record layer failure" == describe_ssl_error(error)


@pytest.mark.extended
async def test_plain_bytes_within_a_connection_end_it(certificates):
    tls = Tls(files_in(certificates))
    end = End()
    accepted = AcceptedStream(end, tls, Port.CLIENT, HandshakeQueue())
    dialled = DialledStream(End(), tls.dial_context)
    Wire.between(accepted, dialled, 1_000_000)
    await dialled.handshake()
    dialled.write(b"abc")
    await asyncio.sleep(0)

    accepted.data_received(b"*1\r\n$8\r\nSHUTDOWN\r\n")
    accepted.data_received(b"*1\r\n$8\r\nSHUTDOWN\r\n")

    # The reason depends on the version of OpenSSL.
    assert str(await end.ended) in {"TLS: wrong version number", "TLS: record layer failure"}
    assert b"abc" == end.heard


@pytest.mark.extended
async def test_handshakes_leave_time_for_others():
    handshakes = HandshakeQueue()
    done = []
    for number in range(3):
        handshakes.add(lambda number=number: done.append(number))

    rounds = []
    for _ in range(3):
        await asyncio.sleep(0)
        rounds.append(list(done))

    assert [[0], [0, 1], [0, 1, 2]] == rounds


# --- files -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "spoil, complaint",
    [
        (lambda d: (d / "node.key").unlink(), "node.key: No such file or directory"),
        (lambda d: shutil.copy(d / "ca.key", d / "node.key"), "is not the key of -tls-cert"),
        (
            lambda d: shutil.copy(d / "ca.key", d / "ca.crt"),
            "ca.crt contains no certificate in PEM",
        ),
        (lambda d: shutil.copy(d / "node.crt", d / "ca.crt"), "it must be signed by -tls-ca"),
        (
            lambda d: certs.create_certificates(d, []),
            "node.crt: other nodes would refuse this certificate .certificate has expired",
        ),
    ],
)
def test_files_of_no_use_are_one_line_and_a_code_that_units_repeat(
    spoil, complaint, tmp_path, monkeypatch, capsys
):
    certs.create_certificates(tmp_path, [])
    monkeypatch.setattr(certs, "_CERTIFICATE_VALIDITY", timedelta(minutes=-1))
    spoil(tmp_path)
    monkeypatch.setattr(sys, "argv", ["leto", "-id", "x", *flags_for(tmp_path)])

    exit_code = command_line.main()

    assert 1 == exit_code
    assert re.fullmatch(f"leto: -tls-.*{complaint}.*\n", capsys.readouterr().err)


def test_certificates_are_synced_before_they_are_renamed(tmp_path, monkeypatch):
    synced = []  # the inode of each synced file, and the files that had their final names then

    def record(descriptor):
        names = {path.name for path in tmp_path.iterdir() if path.suffix != ".partial"}
        synced.append((os.fstat(descriptor).st_ino, names))

    monkeypatch.setattr(os, "fsync", record)
    monkeypatch.setattr(disk, "FULL_SYNC", None)  # which macOS would use instead

    certs.create_certificates(tmp_path, [])

    for path in tmp_path.iterdir():
        assert path.name not in dict(synced)[path.stat().st_ino]
    assert (tmp_path.stat().st_ino, {path.name for path in tmp_path.iterdir()}) == synced[-1]


def test_new_certificates_are_found_by_themselves(tmp_path, monkeypatch, logged):
    certs.create_certificates(tmp_path, [])
    told = []
    renewal = Reloader(Tls(files_in(tmp_path)), lambda: (), told.append)
    monkeypatch.setattr(certs, "_CERTIFICATE_VALIDITY", timedelta(days=7, minutes=1))

    renewal.reload_if_changed()
    certs.create_certificates(tmp_path, [])
    renewal.reload_if_changed()
    (tmp_path / "node.key").write_text("")
    renewal.reload_if_changed()

    assert {"days_left": 7} == logged[0]
    assert "node.key contains no private key" in logged[1]["reason"]
    before, after, failed = told
    assert "node.key contains no private key" in failed.error
    assert before.certificate_ends_ms > after.certificate_ends_ms


@pytest.mark.extended
@pytest.mark.parametrize(
    "ca_days, intermediate_days, node_days", [(2, 30, 40), (30, 2, 40), (30, 40, 2)]
)
def test_the_earliest_expiry_in_the_chain_counts(ca_days, intermediate_days, node_days, tmp_path):
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")

    def issue(name, days, signer=None):
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
            f" -keyout {name}.key -out {name}.crt -days {days} -subj /CN={name}"
            " -addext keyUsage=critical,keyCertSign,digitalSignature"
        ) + (f" -CA {signer}.crt -CAkey {signer}.key" if signer else "")
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
        return (tmp_path / f"{name}.crt").read_text()

    (tmp_path / "ca.crt").write_text(issue("retired", 1) + issue("root", ca_days))
    intermediate = issue("intermediate", intermediate_days, "root")
    (tmp_path / "node.crt").write_text(issue("node", node_days, "intermediate") + intermediate)

    assert 1 == Tls(files_in(tmp_path)).days_left  # a little less than two days


def test_new_secrets_are_found_by_themselves_and_a_missing_file_changes_nothing(tmp_path, logged):
    file = tmp_path / "secret"
    file.write_text("old\n")
    told = []
    renewal = Reloader(None, lambda: read_cluster_secrets({"secret": f"file:{file}"}), told.append)

    file.write_text("new\nold\n")
    renewal.reload_if_changed()
    file.unlink()
    renewal.reload_if_changed()

    assert [("old",), ("new", "old"), ("new", "old")] == [read.secrets for read in told]
    assert [False, False, True] == [bool(read.error) for read in told]
    assert ["count", "reason"] == [name for fields in logged for name in fields]


def test_certificates_last_as_long_as_every_client_takes_them(tmp_path):
    certs.create_certificates(tmp_path, [])

    made = x509.load_pem_x509_certificate((tmp_path / "node.crt").read_bytes())

    lasts = made.not_valid_after_utc - made.not_valid_before_utc  # both seconds included
    assert timedelta(days=824) < lasts < timedelta(days=825)


def test_files_are_for_their_owner_and_another_ca_is_left_alone(tmp_path, capsys):
    directory = tmp_path / "new"

    assert 0 == certs.main([str(directory), "leto.example", "::1"])

    assert {0o600} == {key.stat().st_mode & 0o777 for key in directory.glob("*.key")}
    (directory / "ca.crt").unlink()
    assert 1 == certs.main([str(directory)])
    assert "has ca.key, but no ca.crt: choose another directory" in capsys.readouterr().err


@pytest.mark.extended
def test_an_expired_certificate_is_one_sentence_for_all_nodes(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(certs, "_CERTIFICATE_VALIDITY", timedelta(minutes=-1))
    certs.create_certificates(tmp_path, [])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "node.crt", tmp_path / "node.key")

    def refuse_clients(listener):
        with suppress(OSError), listener.accept()[0] as accepted:
            context.wrap_socket(accepted, server_side=True)

    with (
        socket.create_server(("127.0.0.1", 0)) as first,
        socket.create_server(("127.0.0.1", 0)) as second,
        ThreadPoolExecutor() as threads,
    ):
        threads.map(refuse_clients, (first, second))
        nodes = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second)]
        assert 1 == status.main([",".join(nodes), "--tls", "--cacert", str(tmp_path / "ca.crt")])

    assert (
        f"leto status: {nodes[0]} has an expired certificate: create a new one with leto certs;"
        f" the node will use it automatically (the same for {nodes[1]})\n"
    ) == capsys.readouterr().err


@pytest.mark.extended
@pytest.mark.parametrize(
    "speaks_tls, reason",
    [(True, "cannot be examined: it has a certificate"), (False, "no node with data")],
)
def test_recover_tells_a_certificate_error_from_a_closed_connection(
    tmp_path, capsys, speaks_tls, reason
):
    assert 0 == certs.main([str(tmp_path), "127.0.0.1"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "node.crt", tmp_path / "node.key")

    def serve(listener):
        with suppress(OSError), listener.accept()[0] as accepted:
            if speaks_tls:
                context.wrap_socket(accepted, server_side=True)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        threads.submit(serve, listener)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert 1 == recover.main(["--address", address, "--tls", "--dry-run"])

    output = capsys.readouterr().out
    assert reason in output
    assert speaks_tls != (f"{address} does not answer: " in output)
