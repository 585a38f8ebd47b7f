"""The workloads that `benchmarks.speed.commands` measures, and the clients that send them.

redis-benchmark sends the single commands. Transactions and blocking commands, which it cannot send,
come from plain sockets, and BullMQ's jobs from `bullmq.js`.
"""

import contextlib
import json
import selectors
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Generator, Sequence
from hashlib import sha1
from pathlib import Path
from typing import Final, Protocol

import attrs

from benchmarks.faults.queues import NODE_MODULES
from benchmarks.speed.throughput import KEYS, ONE_RUN_WITHIN_S, Load, run_redis_benchmark
from benchmarks.support.client import HOST, TIMEOUT_S, Client, number
from benchmarks.support.processes import Failure, Program, wait_until
from leto.resp import encode_requests

RATE_LIMITER: Final = """local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], 60) end return count"""
CLIENTS: Final = 50

_COLLECTIONS: Final = 1_000  # the number of keys in workloads on small collections
_KEY: Final = "key:__rand_int__"  # redis-benchmark inserts a random number of 12 digits
_VALUE: Final = "v" * 64
_ELEMENT: Final = "e" * 16
_BULLMQ_JOBS_AT_ONCE: Final = 20  # as in `bullmq.js`


@attrs.frozen
class Server:
    """A redis-server, or the leader of a cluster."""

    port: int
    program: Program


@attrs.frozen(kw_only=True)
class Cost:
    """The result of one run. An *operation* is a request, a transaction or a job."""

    processor_us: float  # of the server, per operation
    user_us: float  # the part of `processor_us` outside the kernel
    operations_per_s: float
    log_entries: float  # per operation; 0 for redis-server


class Workload(Protocol):
    """The load of one row of a table."""

    def prepare(self, client: Client) -> None:
        """Write the data that the runs need to an empty server."""
        ...

    def run(self, server: Server, request_count: int) -> Cost:
        """Send a load that takes about as long as `request_count` SETs, and measure it."""
        ...


@attrs.frozen
class Command:
    """One command, which each client sends again as soon as it has the reply."""

    words: Sequence[str]
    setup: Sequence[Sequence[str]] = ()
    key_count: int = _COLLECTIONS
    clients: int = CLIENTS
    slowness: int = 1  # the number of requests is divided by this
    flags: Sequence[str] = ()  # for redis-benchmark

    def prepare(self, client: Client) -> None:
        """Send the commands in `setup`."""
        for start in range(0, len(self.setup), _COLLECTIONS):
            client.call_many(self.setup[start : start + _COLLECTIONS])

    def run(self, server: Server, request_count: int) -> Cost:
        """Run redis-benchmark, and use its rate, which excludes the time to start it."""
        load = Load(self.clients, 1, request_count // self.slowness)
        arguments = ["-r", str(self.key_count), *self.flags, *self.words]
        rates: list[float] = []
        cost = _measure(
            server,
            load.requests,
            lambda: rates.append(run_redis_benchmark(server.port, load, arguments).requests_per_s),
        )
        return attrs.evolve(cost, operations_per_s=rates[0])


class Transaction:
    """A rate limiter without a script. Each client sends its four commands at once."""

    _REPLY_LINES: Final = 6

    def prepare(self, client: Client) -> None:
        """Do nothing, because INCR creates the keys."""

    def run(self, server: Server, request_count: int) -> Cost:
        """Send transactions on different keys from all clients."""
        keys = [f"rate:{index}" for index in range(request_count // 2)]
        transactions = [_encode("MULTI", f"INCR {key}", f"EXPIRE {key} 60", "EXEC") for key in keys]

        def send_all() -> None:
            for connection in clients.sockets:
                connection.sendall(transactions.pop())
            for _ in keys:
                connection = clients.wait_for_reply(self._REPLY_LINES)
                if transactions:
                    connection.sendall(transactions.pop())

        with _connect(server.port, CLIENTS) as clients:
            return _measure(server, len(keys), send_all)


@attrs.frozen(kw_only=True)
class BlockedWorkers:
    """Workers that block until a job arrives, and a producer that adds the jobs."""

    worker_count: int
    take: str  # the blocking command; `{}` stands for the worker's number
    reply_lines: int  # in the reply to `take`
    add: str
    add_reply_lines: int
    jobs_at_once: int = 1
    setup: str = "PING"
    slowness: int  # the number of jobs is the number of requests divided by this

    def prepare(self, client: Client) -> None:
        """Send the command in `setup`."""
        client.call(*self.setup.split())

    def run(self, server: Server, request_count: int) -> Cost:
        """Add jobs in pipelines. The workers that got one block again before the next pipeline."""
        pipeline_count = max(request_count // self.slowness // self.jobs_at_once, 1)
        pipeline = _encode(self.add) * self.jobs_at_once

        def add_and_take_jobs() -> None:
            for _ in range(pipeline_count):
                producer.sockets[0].sendall(pipeline)
                producer.wait_for_reply(self.add_reply_lines * self.jobs_at_once)
                served = [
                    workers.wait_for_reply(self.reply_lines) for _ in range(self.jobs_at_once)
                ]
                for worker in served:
                    worker.sendall(takes[worker])
                if self.jobs_at_once > 1:  # else the first pushes would overtake the last workers
                    _wait_for_blocked_clients(client, self.worker_count)

        with (
            Client(server.port) as client,
            _connect(server.port, 1) as producer,
            _connect(server.port, self.worker_count) as workers,
        ):
            _wait_for_blocked_clients(client, 0)  # the workers of the last run must be gone
            takes = {
                worker: _encode(self.take.format(index))
                for index, worker in enumerate(workers.sockets)
            }
            for worker, take in takes.items():
                worker.sendall(take)
            _wait_for_blocked_clients(client, self.worker_count)
            return _measure(server, pipeline_count * self.jobs_at_once, add_and_take_jobs)


class BullMq:
    """Jobs that BullMQ first adds, and then runs in one worker. Each step of a job is a script."""

    _SLOWNESS: Final = 15

    def prepare(self, _client: Client) -> None:
        """Check that BullMQ is installed."""
        if shutil.which("node") is None or not (NODE_MODULES / "bullmq").is_dir():
            raise Failure("BullMQ needs node, and `npm ci --prefix tests/applications`")

    def run(self, server: Server, request_count: int) -> Cost:
        """Add and run jobs on a new queue. The rate excludes the time to start Node.js."""
        batch_count = max(request_count // self._SLOWNESS // _BULLMQ_JOBS_AT_ONCE, 1)
        job_count = batch_count * _BULLMQ_JOBS_AT_ONCE
        program = Path(__file__).with_name("bullmq.js")
        command = ["node", str(program), str(NODE_MODULES), str(server.port), str(job_count)]
        rates: dict[str, float] = {}

        def run_jobs() -> None:
            try:
                rates.update(json.loads(subprocess.check_output(command, timeout=ONE_RUN_WITHIN_S)))
            except subprocess.SubprocessError as error:
                raise Failure(str(error)) from error

        cost = _measure(server, job_count, run_jobs)
        return attrs.evolve(cost, operations_per_s=1 / (1 / rates["added"] + 1 / rates["done"]))


def _measure(server: Server, operation_count: int, send_load: Callable[[], None]) -> Cost:
    """Call `send_load`, and return the cost of one of its operations."""
    first_index = _read_last_log_index(server)
    user_s = server.program.user_s()
    processor_s, started_s = server.program.processor_s(), time.perf_counter()
    send_load()
    elapsed_s = time.perf_counter() - started_s
    return Cost(
        processor_us=(server.program.processor_s() - processor_s) * 1e6 / operation_count,
        user_us=(server.program.user_s() - user_s) * 1e6 / operation_count,
        operations_per_s=operation_count / elapsed_s,
        log_entries=(_read_last_log_index(server) - first_index) / operation_count,
    )


def _read_last_log_index(server: Server) -> int:
    """Return the index of a node's last log entry, or 0 for redis-server."""
    with Client(server.port) as client:
        return number(client.information("raft").get("last_log_index", 0))


def _wait_for_blocked_clients(client: Client, count: int) -> None:
    wait_until(
        f"{count} blocked clients",
        lambda: client.information("clients")["blocked_clients"] == count,
        timeout_s=TIMEOUT_S,
    )


def _encode(*commands: str) -> bytes:
    return encode_requests([command.encode().split() for command in commands])


class _Connections:
    """Connections that count the lines of replies. Parsing them would make the client too slow."""

    def __init__(self, sockets: list[socket.socket], selector: selectors.BaseSelector) -> None:
        self.sockets = sockets
        self._selector = selector
        self._line_counts = dict.fromkeys(sockets, 0)
        self._answered: list[socket.socket] = []
        for connection in sockets:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(connection, selectors.EVENT_READ, connection)

    def wait_for_reply(self, line_count: int) -> socket.socket:
        """Wait until a connection has received so many lines, and return it."""
        while not self._answered:
            events = self._selector.select(TIMEOUT_S)
            if not events:
                raise Failure(f"no reply within {TIMEOUT_S:g} s")
            for key, _ in events:
                connection = key.data
                received = connection.recv(65_536)
                if not received or b"\n-" in b"\n" + received:
                    raise Failure(f"the server has closed the connection, or failed: {received!r}")
                self._line_counts[connection] += received.count(b"\n")
                if self._line_counts[connection] == line_count:
                    self._line_counts[connection] = 0
                    self._answered.append(connection)
        return self._answered.pop()


@contextlib.contextmanager
def _connect(port: int, count: int) -> Generator[_Connections]:
    """Yield `count` connections to a server, and close them afterwards."""
    with contextlib.ExitStack() as opened:
        sockets = [
            opened.enter_context(socket.create_connection((HOST, port), TIMEOUT_S))
            for _ in range(count)
        ]
        yield _Connections(sockets, opened.enter_context(selectors.DefaultSelector()))


def _for_each_key(command_name: str, *arguments: str) -> list[list[str]]:
    """Return a command for each of the keys that `_KEY` can stand for."""
    return [[command_name, f"key:{index:012}", *arguments] for index in range(_COLLECTIONS)]


def _on_key(command: str, setup: Sequence[Sequence[str]] = (), slowness: int = 1) -> Command:
    """Return the workload of a command like `HGET field:5`, with a random key after its name."""
    command_name, *arguments = command.split()
    return Command([command_name, _KEY, *arguments], setup, slowness=slowness)


def _rate_limiter(command_name: str, *flags: str) -> Command:
    """Return the workload that runs `RATE_LIMITER` with EVAL or EVALSHA."""
    digest = sha1(RATE_LIMITER.encode(), usedforsecurity=False).hexdigest()
    setup = [
        ["SCRIPT", "LOAD", RATE_LIMITER],
        ["ACL", "SETUSER", "limiter", "on", ">password", "~key:*", "+@all", "-@dangerous"],
    ]
    script = RATE_LIMITER if command_name == "EVAL" else digest
    return Command([command_name, script, "1", _KEY], setup, KEYS, slowness=2, flags=flags)


def _stream_consumers(count: int) -> BlockedWorkers:
    return BlockedWorkers(
        worker_count=count,
        take="XREADGROUP GROUP workers worker:{} COUNT 1 BLOCK 0 STREAMS jobs >",
        reply_lines=13,
        add=f"XADD jobs * field {_ELEMENT}",
        add_reply_lines=2,
        setup="XGROUP CREATE jobs workers $ MKSTREAM",
        slowness=100,
    )


_TEN: Final = range(10)
_STRINGS: Final = _for_each_key("SET", _VALUE)
_HASHES: Final = _for_each_key("HSET", *[word for n in _TEN for word in (f"field:{n}", _ELEMENT)])
_LISTS: Final = _for_each_key("RPUSH", *[_ELEMENT] * 100)
_SETS: Final = _for_each_key("SADD", *[f"member:{n}" for n in _TEN])
_SORTED_SETS: Final = _for_each_key(
    "ZADD", *[word for n in _TEN for word in (str(100 * n), f"member:{n}")]
)
_LARGE_SORTED_SET: Final = [["ZADD", "scores", str(n), f"{n:012}"] for n in range(10_000)]
_STREAM: Final = [["XADD", "events", "*", "field", _ELEMENT]] * 10

COMMON_COMMANDS: Final[dict[str, Workload]] = {
    "`SET`": Command(["SET", _KEY, _VALUE], key_count=KEYS),
    "`GET`": _on_key("GET", _STRINGS),
    "`HSET`, 1 of 10 fields": _on_key("HSET field:5 __rand_int__", _HASHES),
    "`HGET`, 1 of 10 fields": _on_key("HGET field:5", _HASHES),
    "`HGETALL`, 10 fields": _on_key("HGETALL", _HASHES),
    "`LPUSH`": _on_key(f"LPUSH {_VALUE}"),
    "`LRANGE`, 100 elements": _on_key("LRANGE 0 99", _LISTS, slowness=2),
    "`SADD`, 1 of 10 members": _on_key("SADD member:5", _SETS),
    "`SMEMBERS`, 10 members": _on_key("SMEMBERS", _SETS),
    "`ZADD`, 1 of 10 members": _on_key("ZADD __rand_int__ member:5", _SORTED_SETS),
    "`ZADD`, 1 of 10,000 members": Command(
        ["ZADD", "scores", "__rand_int__", "__rand_int__"], _LARGE_SORTED_SET, key_count=10_000
    ),
    "`ZRANGE`, 10 members with scores": _on_key("ZRANGE 0 9 WITHSCORES", _SORTED_SETS),
    "`XADD`": _on_key(f"XADD * field {_ELEMENT}"),
    "`XRANGE`, 10 entries": Command(["XRANGE", "events", "-", "+"], _STREAM, slowness=2),
    "`MULTI`, `INCR`, `EXPIRE`, `EXEC`": Transaction(),
}

SCRIPTS: Final[dict[str, Workload]] = {
    "rate limiter, `EVALSHA`": _rate_limiter("EVALSHA"),
    "rate limiter, `EVAL`": _rate_limiter("EVAL"),
    "rate limiter, ACL user": _rate_limiter("EVALSHA", "--user", "limiter", "-a", "password"),
    "rate limiter, database 1": _rate_limiter("EVALSHA", "--dbnum", "1"),
    "BullMQ job": BullMq(),
}
SCRIPTS_AND_QUEUES: Final[dict[str, Workload]] = {
    **SCRIPTS,
    "`XADD` for 1 blocked consumer": _stream_consumers(1),
    "`XADD` for 200 blocked consumers": _stream_consumers(200),
    "`LPUSH`, 50 at once for 50 clients in `BRPOP`": BlockedWorkers(
        worker_count=CLIENTS,
        take="BRPOP jobs 0",
        reply_lines=5,
        add=f"LPUSH jobs {_ELEMENT}",
        add_reply_lines=1,
        jobs_at_once=CLIENTS,
        slowness=30,
    ),
}

_SINGLE_GET: Final = Command(["GET", _KEY], _STRINGS, clients=1, slowness=6)
ONE_CLIENT: Final[dict[str, Workload]] = {
    "`SET`, one client": Command(["SET", _KEY, _VALUE], key_count=KEYS, clients=1, slowness=25),
    "`GET`, one client": _SINGLE_GET,
}
WITH_LEASES: Final[dict[str, Workload]] = {"`GET`, one client, `-reads lease`": _SINGLE_GET}
