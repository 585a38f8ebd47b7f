"""A dict, a counter, locks and a queue on a cluster whose leaders die."""

import asyncio
import shutil
import socket
import ssl
import struct
import subprocess
import time
from contextlib import nullcontext

import attrs
import pytest
import redis.asyncio

from leto_adapters.client import LeaseLost, NoAnswer, connect, connect_blocking
from leto_adapters.processes import wait_until
from tests.support.certificates import certificates
from tests.support.real_nodes import cluster_of_three

pytestmark = pytest.mark.extended

__all__ = ["certificates", "cluster_of_three"]


@attrs.frozen
class Mail:
    to: str
    lines: tuple[str, ...] = ()


def addresses(nodes):
    return ",".join(f"127.0.0.1:{node.port}" for node in nodes)


async def fake_node(error=None, on_connect=lambda _writer: None, tls=None):
    """Start a server that answers each command with `error`, or else 1; also return its address."""

    async def answer(reader, writer):
        on_connect(writer)
        while words := await reader.readline():
            lines = [await reader.readline() for _ in range(2 * int(words[1:]))]
            is_accepted = error is None or lines[1] == b"CLIENT\r\n"  # redis-py's greeting
            writer.write(b":1\r\n" if is_accepted else f"-{error}\r\n".encode())
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", ssl=tls)
    return server, f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def replace_leaders(nodes, times=2):
    for _ in range(times):
        await asyncio.to_thread(replace_leader, nodes)


def replace_leader(nodes):
    assert wait_until(lambda: any(node.is_leading() for node in nodes), timeout_s=60)
    leader = next(node for node in nodes if node.is_leading())
    leader.kill()
    assert wait_until(
        lambda: any(node.is_leading() for node in nodes if node is not leader), timeout_s=60
    )
    leader.start()
    assert wait_until(leader.is_ready, timeout_s=60)


async def test_nothing_is_lost_and_nothing_counts_twice_while_leaders_die(cluster_of_three):
    counted, done = [], []

    async def count(cluster):
        while len(counted) < 300:
            counted.append(await cluster.counter("visits").add())

    async def work(cluster):
        while len(done) < 20:
            async with cluster.queue("mails", Mail).job(ttl_s=5) as job:
                done.append(job.item.to)

    async with (
        connect(addresses(cluster_of_three)) as one,
        connect(addresses(cluster_of_three)) as two,
    ):
        replacing = asyncio.create_task(replace_leaders(cluster_of_three))
        mails = one.queue("mails", Mail)
        for number in range(20):
            await mails.put(Mail(str(number), ("hello",)))
        await asyncio.gather(*(count(cluster) for cluster in (one, two, one, two)), work(two))
        await replacing
        total = await two.counter("visits").value()
        assert 0 == await mails.length()

    assert sorted(counted) == list(range(1, total + 1))
    assert [str(number) for number in range(20)] == done


async def test_a_thousand_tasks_share_one_client_while_the_leader_dies(cluster_of_three):
    counted = []

    async def count(counter):
        while not replacing.done():
            counted.append(await counter.add())

    async with connect(addresses(cluster_of_three), patience_s=100) as cluster:
        counter = cluster.counter("crowd")
        counted += await asyncio.gather(*(counter.add() for _ in range(1_000)))
        replacing = asyncio.create_task(replace_leaders(cluster_of_three, times=1))
        await asyncio.gather(replacing, *(count(counter) for _ in range(1_000)))
        total = await counter.value()

    assert list(range(1, total + 1)) == sorted(counted)


async def test_a_block_that_has_outlived_its_lock_is_cancelled(cluster_of_three):
    async def overrun(cluster):
        async with cluster.lock("report", ttl_s=1):
            time.sleep(1.1)  # noqa: ASYNC251 - slow synchronous work
            for _ in range(100):
                await cluster.counter("late").add()

    async with connect(addresses(cluster_of_three)) as cluster:
        with pytest.raises(LeaseLost):
            await overrun(cluster)

        assert await cluster.counter("late").value() <= 1  # the first may leave before the timer


async def test_a_lock_has_one_holder_and_is_lost_with_the_cluster(cluster_of_three):
    tokens, inside = [], []

    async def hold(cluster):
        async with cluster.lock("till") as token:
            inside.append(token)
            await asyncio.sleep(0.02)
            assert [token] == inside
            tokens.append(inside.pop())

    async with connect(addresses(cluster_of_three), name="one") as cluster:
        await asyncio.gather(*(hold(cluster) for _ in range(5)))
        assert sorted(set(tokens)) == tokens
        async with cluster.lead("nightly"):
            assert "one" == await cluster.leader("nightly")
        assert await cluster.leader("nightly") is None
    async with connect(addresses(cluster_of_three), patience_s=1) as cluster:
        for node in cluster_of_three[1:]:
            node.kill()
        with pytest.raises(NoAnswer, match="no node has answered in 1 s"):
            await cluster.counter("visits").add()
        for node in cluster_of_three[1:]:
            node.start()


async def test_a_dict_has_values_of_its_type(cluster_of_three):
    async with connect([f"127.0.0.1:{node.port}" for node in cluster_of_three]) as cluster:
        flags = cluster.dict("flags", bool)
        await flags.set("new", True)  # noqa: FBT003 - its value
        assert (True, None) == (await flags.get("new"), await flags.get("old"))
        assert not await flags.setdefault("old", False)
        assert {"new": True, "old": False} == await flags.items()
        assert await flags.pop("old")
        prices = cluster.dict("prices", int)
        await prices.update({"tea": 1, "jam": 2})
        swaps = await asyncio.gather(*(prices.replace("tea", 1, new) for new in (3, 4)))
        assert [False, True] == sorted(swaps)
        assert await prices.replace("milk", None, 5)
        assert ["jam", "milk", "tea"] == sorted(await prices.keys())
        assert {2, 5} < set(await prices.values())
        assert 6 == (await asyncio.gather(prices.setdefault("egg", 6), prices.clear()))[0]
        with pytest.raises(TypeError, match="1 is not of type bool"):
            await flags.set("new", 1)
        job = cluster.queue("retried", str)
        await job.put("a")
        with pytest.raises(ZeroDivisionError):
            await _fail(job)
        async with job.job() as again:
            assert (1, "a") == (again.number, again.item)


async def _fail(queue):
    async with queue.job():
        1 / 0  # noqa: B018


def test_threads_do_the_same_without_await(cluster_of_three):
    with connect_blocking(addresses(cluster_of_three)) as cluster:
        counter = cluster.counter("threads")
        assert (1, 3, 3) == (counter.add(), counter.add(2), counter.value())
        with cluster.lock("till") as token:
            assert token > 0
        cluster.queue("texts", str).put("x")
        with cluster.queue("texts", str).job() as job:
            assert "x" == job.item


@pytest.mark.parametrize(
    "error",
    [
        "MOVED 0 127.0.0.1:1",  # of a follower with `-writes moved`
        "READONLY You can't write against a read only replica.",  # with `-writes readonly`
        "not leader 127.0.0.1:1",
        "CLUSTERDOWN there is no leader, not applied",
        "LOADING the node is reading its log",
    ],
)
async def test_a_write_goes_on_to_the_next_node_when_one_sends_it_away(error):
    """redis-py takes the first word of errors that it knows."""
    (follower, first), (leader, second) = await fake_node(error), await fake_node()
    async with follower, leader, connect([first, second], patience_s=5, protocol=2) as cluster:
        assert 1 == await cluster.counter("visits").add()


async def test_a_connection_that_is_reset_while_idle_is_replaced():
    writers = []
    server, address = await fake_node(on_connect=writers.append)
    async with server, connect(address, protocol=2) as cluster:
        await cluster.counter("visits").add()
        no_linger = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        writers[0].get_extra_info("socket").setsockopt(*no_linger)
        writers[0].transport.abort()
        await asyncio.sleep(0.05)  # the client's event loop sees the reset

        assert 1 == await cluster.counter("visits").add()
        assert 2 == len(writers)


@pytest.mark.parametrize("host, is_named", [("127.0.0.1", True), ("other.test", False)])
async def test_a_certificate_must_name_the_host(host, is_named, certificates, monkeypatch):
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _, *rest, **options: look_up("127.0.0.1", *rest, **options)
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificates / "node.crt", certificates / "node.key")
    server, address = await fake_node(tls=tls)
    address = address.replace("127.0.0.1", host)
    options = {"ssl": True, "ssl_ca_certs": str(certificates / "ca.crt"), "protocol": 2}

    async with server, connect(address, patience_s=30 if is_named else 2, **options) as cluster:
        with nullcontext() if is_named else pytest.raises(NoAnswer, match="mismatch"):
            assert 1 == await cluster.counter("visits").value()


@pytest.fixture
def plain_certificates(tmp_path):
    """A CA without a key usage extension, as `openssl` makes it, and a node's certificate."""
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    signed = "-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1"
    for command in (
        f"{new} -keyout ca.key -out ca.crt -subj /CN=ca",
        f"{new} -keyout node.key -out node.crt -subj /CN=node {signed}",
    ):
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    return tmp_path


@pytest.mark.parametrize("asks_for_strictness", [False, True])
async def test_a_ca_that_nodes_accept_is_accepted(
    asks_for_strictness, plain_certificates, monkeypatch
):
    def create_as_python_3_13(create=ssl.create_default_context, **options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_as_python_3_13)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(plain_certificates / "node.crt", plain_certificates / "node.key")
    server, address = await fake_node(tls=tls)
    options = {"ssl": True, "ssl_ca_certs": str(plain_certificates / "ca.crt"), "protocol": 2}
    if asks_for_strictness:
        if redis.VERSION < (7,):
            pytest.skip("this version of redis-py has no option for the flags")
        options |= {"ssl_include_verify_flags": [ssl.VERIFY_X509_STRICT], "patience_s": 2}

    async with server, connect(address, **options) as cluster:
        with pytest.raises(NoAnswer, match="key usage") if asks_for_strictness else nullcontext():
            assert 1 == await cluster.counter("visits").value()


async def test_a_burst_of_tls_connections_loads_the_certificates_once(certificates, monkeypatch):
    loaded, load = [], ssl.SSLContext.load_verify_locations
    monkeypatch.setattr(
        ssl.SSLContext,
        "load_verify_locations",
        lambda *arguments, **options: loaded.append(load(*arguments, **options)),
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificates / "node.crt", certificates / "node.key")
    server, address = await fake_node(tls=tls)
    options = {"ssl": True, "ssl_ca_certs": str(certificates / "ca.crt"), "protocol": 2}

    async with server, connect(address, **options) as cluster:
        await asyncio.gather(*(cluster.counter("visits").value() for _ in range(3)))

    assert len(loaded) <= 1  # redis-py 8.2 may have kept the context of an earlier test


async def test_what_is_no_address_is_refused():
    with pytest.raises(ValueError, match="is not a valid node address"):
        async with connect("127.0.0.1:x"):
            pass


async def test_a_client_connects_although_each_lookup_outlasts_its_connect_timeout(monkeypatch):
    server, address = await fake_node()
    look_up = socket.getaddrinfo

    def look_up_slowly(_host, *arguments, **options):
        time.sleep(0.3)
        return look_up("127.0.0.1", *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up_slowly)
    named_address = address.replace("127.0.0.1", "node.test")

    async with server, connect(named_address, socket_connect_timeout=0.1, protocol=2) as cluster:
        assert 1 == await cluster.counter("visits").add(1)


@pytest.mark.parametrize("host", ["127.0.0.1", "node.test"])
async def test_several_clients_can_use_the_programs_own_connection_pool(host):
    server, address = await fake_node()
    pool = redis.asyncio.BlockingConnectionPool.from_url(f"redis://{address}", protocol=2)
    address = address.replace("127.0.0.1", host)  # only the pool's address is ever dialed

    async with (
        server,
        connect(address, connection_pool=pool) as one,
        connect(address, connection_pool=pool) as two,
    ):
        replies = [await cluster.counter("visits").add() for cluster in (one, two)]
        await pool.disconnect()

    assert [1, 1] == replies
