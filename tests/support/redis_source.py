"""A redis-server of a test's own, whose data goes to Leto and back."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from tests.support.real_nodes import free_ports

IN_2100_MS = 4_102_444_800_000
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


SERVERS = Path(__file__).parents[2] / "build/servers"
# Otherwise a server waits five seconds for more replicas before it sends its data.
AT_ONCE = ("--repl-diskless-sync-delay", "0")


def program_of(release):
    """The path of a redis-server: the installed one, or one that `make servers` has installed."""
    found = shutil.which("redis-server") if release == "installed" else SERVERS / release
    if release != "installed":
        found = found / "bin/redis-server"
        found = found if found.exists() else None
    if found is None:
        pytest.skip("no such redis-server (Debian: redis-server; newer ones: make servers)")
    return found


@pytest.fixture
def new_server(tmp_path):
    """Start redis-servers; returns a client of each."""
    started = []

    def start(*flags, release="installed", port=None):
        port = free_ports(1, also=10_000)[0] if port is None else port
        folder = tmp_path / str(port)
        folder.mkdir()
        flags = ("--port", str(port), "--bind", "127.0.0.1", "--save", "", *AT_ONCE, *flags)
        command = [program_of(release), *flags, "--dir", folder]
        started.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        return redis.Redis(port=port, retry=Retry(ConstantBackoff(0.1), 200))

    yield start
    for server in started:
        server.terminate()
    for server in started:
        server.wait()


@pytest.fixture
def source(request, tmp_path):
    """A client of a redis-server of its own."""
    (port,) = free_ports(1)
    flags = (
        "--port",
        str(port),
        "--bind",
        "127.0.0.1",
        "--requirepass",
        "s3cret",
        *("--save", ""),
        *AT_ONCE,
        *("--databases", "17"),
        *("--enable-debug-command", "local"),
        *getattr(request, "param", ()),
    )
    with subprocess.Popen(
        [program_of("installed"), *flags, "--dir", tmp_path], stdout=subprocess.DEVNULL
    ) as server:
        patience = Retry(ConstantBackoff(0.1), 200)
        yield redis.Redis(port=port, password="s3cret", retry=patience)
        server.terminate()


def followed(port, node, *flags, password=":s3cret@"):
    """`leto import --follow`, and the lines that it says."""
    program = "from leto_adapters.command_line import main; import sys; sys.exit(main())"
    return subprocess.Popen(
        [
            *(sys.executable, "-c", program, "import", "--follow", *flags),
            *(f"redis://{password}127.0.0.1:{port}", "-a", str(node.port)),
        ],
        stdin=subprocess.PIPE,
        stderr=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def read_until(importer, text):
    """Return the messages of an import up to the line that contains `text`."""
    output = ""
    while text not in output:
        line = importer.stderr.readline()
        assert line, output
        output += line
    return output


def fill(client):
    client.set(b"\xff\n binary", b"\0\r\n")
    client.set("empty", "")
    client.set("large", bytes(range(256)) * 1_000, pxat=IN_2100_MS)
    client.setbit("bits", 77, 1)
    client.pfadd("counted", *range(2_000))
    client.rpush("list", *range(2_500), "0")
    client.sadd("set", *range(2_500))
    client.hset("hash", mapping={f"field{number}": number for number in range(2_500)})
    client.zadd(
        "sorted", {"low": "-inf", "high": "inf", "odd": 0.1 + 0.2} | dict.fromkeys(range(2_500), 1)
    )
    client.geoadd("places", (13.361389, 38.115556, "Palermo"))
    client.pexpireat("places", IN_2100_MS)
    for number in range(1, 1_500):
        client.xadd("stream", {"n": number}, id=f"{number}-1")
    client.xdel("stream", "1499-1")
    client.xgroup_create("stream", "readers", 0)
    client.xreadgroup("readers", "reader", {"stream": ">"}, count=3)
    client.xgroup_createconsumer("stream", "readers", "idle")
    client.xgroup_create("no entries", "readers", mkstream=True)
    client.function_load(LIBRARY)


def value(client, key):
    match client.type(key):
        case b"string":
            return client.get(key)
        case b"list":
            return client.lrange(key, 0, -1)
        case b"set":
            return client.smembers(key)
        case b"hash":
            return client.hgetall(key)
        case b"zset":
            return client.zrange(key, 0, -1, withscores=True)
    about = client.xinfo_stream(key)
    return (
        client.xrange(key),
        [about[name] for name in ("last-generated-id", "entries-added", "max-deleted-entry-id")],
        client.xinfo_groups(key),
        [
            (one["message_id"], one["consumer"], one["times_delivered"])
            for one in client.xpending_range(key, "readers", "-", "+", 10)
        ],
        [(one["name"], one["pending"]) for one in client.xinfo_consumers(key, "readers")],
    )


def contents(client):
    return {key: (value(client, key), client.pexpiretime(key)) for key in client.scan_iter()}
