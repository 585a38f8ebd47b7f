"""`leto import --follow`: a cluster takes over from a real redis-server that goes on."""

import random
import signal
import time
from threading import Event, Thread

import pytest
import redis

from leto_adapters.processes import wait_until
from tests.support.real_nodes import start
from tests.support.redis_source import contents, fill, followed, read_until

WRITES = (
    lambda client, n: client.set(f"text {n % 50}", n, px=10_000_000),
    lambda client, n: client.incrby(f"count {n % 50}", n),
    lambda client, n: client.lmove("list", "other list"),
    lambda client, n: client.rpush("list", n, n + 1),
    lambda client, n: client.spop("set"),
    lambda client, n: client.hincrbyfloat("hash", f"field{n % 50}", 0.1),
    lambda client, n: client.zadd("sorted", {n % 70: n}),
    lambda client, n: client.xadd("stream", {"n": n}, maxlen=1_500),
    lambda client, n: client.xack("stream", "readers", f"{n % 3 + 1}-1"),
    lambda client, n: client.delete(f"text {n % 70}"),
    lambda client, n: client.eval("redis.call('APPEND', KEYS[1], ARGV[1])", 1, "log", n),
    lambda client, n: client.set(f"gone soon {n % 9}", n, px=50),
    # A session that lives for as long as somebody is there.
    lambda client, n: client.pexpire("session", 5_000),
)


def write_steadily(port, is_over):
    """Write until the old server refuses it, which comes after the switch."""
    client = redis.Redis(port=port, password="s3cret")
    chance = random.Random(1)
    number = 2_000
    while not is_over.is_set():
        with client.pipeline(transaction=chance.random() < 0.5) as together:
            for _ in range(10):
                number += 1
                chance.choice(WRITES)(together, number)
            try:
                together.execute()
            except redis.ResponseError:
                return
        time.sleep(0.01)


@pytest.mark.parametrize(
    "cuts", [1, pytest.param(5, marks=pytest.mark.thorough)], ids=["once", "five times"]
)
def test_nothing_is_missing_after_the_switch_though_the_link_was_cut(source, new_node, cuts):
    node = new_node("id1")
    start(node)
    fill(source)
    source.set("session", "open", px=600_000)
    source.acl_setuser(
        "reader", enabled=True, passwords=["+secret"], keys=["text*"], commands=["+get"]
    )
    port = source.connection_pool.connection_kwargs["port"]
    is_over = Event()
    writer = Thread(target=write_steadily, args=(port, is_over), daemon=True)
    writer.start()

    with followed(port, node, "--pause", "10") as importer:
        read_until(importer, "now replicating new writes")
        for _ in range(cuts):
            time.sleep(0.5)
            source.client_kill_filter(_type="replica")
            read_until(importer, "has resumed")
        importer.stdin.write("\n")
        importer.stdin.flush()
        told = importer.stderr.read()
        target = redis.Redis(port=node.port)
        assert source.get("session") == target.get("session") == b"open"
        expected, actual = contents(source), contents(target)
        is_over.set()
        source.client_unpause()
        writer.join()

    assert 0 == importer.returncode, told
    assert "switched in " in told
    for keys in (expected, actual):  # without what has expired while it was read
        for name in [name for name in keys if name.startswith((b"gone soon", b"session"))]:
            del keys[name]
    assert expected == actual
    reader = redis.Redis(port=node.port, username="reader", password="secret")
    assert reader.get("text 1") == expected.get(b"text 1", (None,))[0]


@pytest.mark.parametrize(
    "source", [("--rename-command", "PSYNC", "")], indirect=True, ids=["no PSYNC"]
)
def test_a_server_that_cannot_be_followed_is_not_copied_while_it_takes_writes(source, new_node):
    node = new_node("id1")
    start(node)
    fill(source)
    port = source.connection_pool.connection_kwargs["port"]

    with followed(port, node) as importer:
        told, exit_code = importer.stderr.read(), importer.wait(60)

    assert 1 == exit_code
    assert "does not allow replication (ERR unknown command 'PSYNC'" in told
    assert "repeat this command without --follow" in told
    assert 0 == node.execute("DBSIZE")


@pytest.mark.parametrize("number, exit_code", [(signal.SIGINT, 1), (signal.SIGTERM, 143)])
def test_keys_expire_again_after_an_import_is_cancelled(source, new_node, number, exit_code):
    node = new_node("id1")
    start(node)
    # The import would inherit an ignored SIGINT, as a background job of a shell has it.
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)

    with followed(source.connection_pool.connection_kwargs["port"], node) as importer:
        signal.signal(signal.SIGINT, previous_handler)
        read_until(importer, "now replicating new writes")
        assert b"paused expiry" in node.execute("INFO", "health")
        importer.send_signal(number)
        assert exit_code == importer.wait(60)

    node.execute("SET", "lock", "1", "PX", "1")
    assert wait_until(lambda: node.execute("EXISTS", "lock") == 0, timeout_s=30)
    assert b"paused expiry" not in node.execute("INFO", "health")
