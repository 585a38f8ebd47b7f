"""What compares Leto's machine with a real redis-server, command by command.

Replies are compared as values, in RESP3 (where a null differs from an empty array). Time is the
one thing that both do not share: the machine gets the wall's, read just before Redis is asked.
"""

import os
import shutil
import socket
import subprocess
import time
from contextlib import contextmanager

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st

from leto.control_commands import LEVEL, control_command
from leto.kv import KeyValueMachine, Kind, command_for
from leto.levels import COMMAND_LEVEL
from leto.resp import (
    RESP3,
    ErrorReply,
    MapReply,
    ReplyParser,
    SetReply,
    encode_reply,
    encode_request,
)
from tests.support.redis_source import program_of

CLOCK_SLACK_MS = 2_000  # between reading the clock and Redis's reading it, on a busy machine
UNORDERED = frozenset(
    b"KEYS HGETALL HKEYS HVALS HRANDFIELD SMEMBERS SRANDMEMBER SPOP SINTER SUNION SDIFF"
    b" ZRANDMEMBER".split()
)
# XINFO of Redis 7.0 does not have these fields.
NEWER_FIELDS = frozenset(
    b"idmp-duration idmp-maxsize pids-tracked iids-tracked iids-added iids-duplicates"
    b" nacked-count".split()
)
TIMED = frozenset(b"TTL PTTL EXPIRETIME PEXPIRETIME HTTL HPTTL HEXPIRETIME HPEXPIRETIME".split())


class Redis:
    """A redis-server of its own, over a Unix socket."""

    def __init__(self, path, protocol=RESP3):
        self.path = path
        self._socket = self.connect()
        self._parser = ReplyParser()
        self.call(b"HELLO", b"%d" % protocol)

    def connect(self):
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(10)
        try:
            connection.connect(str(self.path))
        except OSError:
            connection.close()
            raise
        return connection

    def call(self, *request):
        self._socket.sendall(encode_request(request))
        return self.receive()

    def receive(self):
        while not (replies := self._parser.take(1)):
            assert self._parser.error is None
            self._parser.feed(self._socket.recv(65536))
        return replies[0]

    def answer(self, data):
        """Send bytes on a connection of their own, and nothing more; return all that comes back."""
        with self.connect() as connection:
            connection.sendall(data)
            connection.shutdown(socket.SHUT_WR)
            return b"".join(iter(lambda: connection.recv(65536), b""))

    def close(self):
        self._socket.close()


def connected(path, server, protocol=RESP3):
    """The file is there before anybody listens on it."""
    while True:
        assert server.poll() is None, "redis-server did not start"
        try:
            return Redis(path, protocol)
        except FileNotFoundError, ConnectionRefusedError:
            time.sleep(0.01)


@contextmanager
def serving(program, directory):
    """The path of the socket of a redis-server that runs meanwhile."""
    path = directory / "socket"
    server = subprocess.Popen(
        [program, "--port", "0", "--unixsocket", str(path), "--save", "", "--appendonly", "no"],
        cwd=directory,
        stdout=subprocess.DEVNULL,
    )
    try:
        connected(path, server).close()
        yield path
    finally:
        server.terminate()
        server.wait()


@pytest.fixture(scope="session")
def redis(tmp_path_factory):
    program = shutil.which("redis-server")
    if program is None and not os.environ.get("CI"):
        pytest.skip("redis-server is not installed (Debian: redis-server)")
    assert program is not None, "CI installs redis-server"
    with serving(program, tmp_path_factory.mktemp("redis")) as path:
        client = Redis(path)
        yield client
        client.close()


@pytest.fixture(scope="session")
def todays_redis(tmp_path_factory):
    """The path of the socket of the newest redis-server."""
    with serving(program_of("redis-server=8"), tmp_path_factory.mktemp("redis8")) as path:
        yield path


@pytest.fixture(scope="session")
def todays_valkey(tmp_path_factory):
    """The path of the socket of the newest valkey-server."""
    with serving(program_of("valkey-server=9"), tmp_path_factory.mktemp("valkey9")) as path:
        yield path


def execute(machine, request, stamp_ms):
    """What a node does with a request, without the cluster."""
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return command
    if command.kind is Kind.READ:
        return machine.read(request, stamp_ms)
    return machine.apply(request, stamp_ms)


def as_read(reply, protocol=RESP3):
    """What a client reads when it is sent the reply."""
    parser = ReplyParser()
    parser.feed(encode_reply(reply, protocol))
    return parser.take(1)[0]


def any_case(word):
    return st.sampled_from([word, word.lower(), word.title()])


def one_of(*words):
    return st.sampled_from(words).flatmap(any_case)


KEY_NAMES = [b"a", b"b", b"ab", b"", b"a*", b"[a]", b"\xff\r\n"]
KEYS = st.sampled_from([b"a", b"a", b"a", b"b", b"b", *KEY_NAMES])
INTEGERS = st.one_of(
    st.sampled_from([0, 1, -1, 2**63 - 1, -(2**63), 2**63, 2**63 // 1000, -(2**63) // 1000]),
    st.integers(min_value=-(2**64), max_value=2**64),
).map(lambda number: b"%d" % number)
OFFSETS = st.one_of(st.integers(-12, 12).map(lambda number: b"%d" % number), INTEGERS)
VALUES = st.one_of(
    INTEGERS, st.sampled_from([b"", b"01", b" 1", b"-0", b"1.0"]), st.binary(max_size=9)
)


def request(name, *arguments):
    return st.tuples(any_case(name), *arguments)


def flat(*parts):
    """A request of words, of which some may be several."""
    return st.tuples(*parts).map(
        lambda chosen: sum([part if isinstance(part, tuple) else (part,) for part in chosen], ())
    )


def agree(name, expected, actual, newer_fields=frozenset()):
    """Compare replies, up to what no two clocks and no two tables of keys agree on.

    `newer_fields`: those that the server of the expected reply does not have yet.
    """
    if name.endswith(b"SCAN") and isinstance(expected, tuple) and isinstance(actual, tuple):
        return expected[0] == actual[0] and agree(b"KEYS", expected[1], actual[1])
    if name in UNORDERED and type(expected) is type(actual):
        return _members(expected) == _members(actual)
    if name in TIMED and isinstance(expected, tuple) and isinstance(actual, tuple):
        pairs = list(zip(expected, actual, strict=False))
        return len(expected) == len(actual) and all(agree(name, *pair) for pair in pairs)
    if name in TIMED and isinstance(expected, int) and isinstance(actual, int):
        slack = CLOCK_SLACK_MS if name.startswith((b"P", b"HP")) else CLOCK_SLACK_MS // 1000
        return expected == actual or min(expected, actual) >= 0 <= slack - abs(expected - actual)
    if name in {b"XPENDING", b"XINFO", b"XREADGROUP"}:
        return _without(_TIMES, expected) == _without(_TIMES | newer_fields, actual)
    return expected == actual


_TIMES = frozenset(
    b"idle inactive seen-time active-time lag radix-tree-keys radix-tree-nodes".split()
)


def _without(names, reply):
    """Return information about a stream without these fields, and without delivery times.

    A consumer group's lag is never compared, because Redis 7 and 8 count deleted entries
    differently.
    """
    match reply:
        case MapReply(pairs=pairs):
            return {name: _without(names, value) for name, value in pairs if name not in names}
        case (bytes(), *_, int(), int()):
            return reply[:-2] + reply[-1:]
        case tuple():  # in RESP2 maybe a map: the names, each before its value
            before = (None, *reply)
            return tuple(
                [
                    _without(names, one)
                    for one, name in zip(reply, before, strict=False)
                    if name not in names
                ]
            )
        case _:
            return reply


def _members(reply):
    match reply:
        case tuple():
            return sorted(map(repr, reply))
        case MapReply(pairs=pairs):
            return sorted(map(repr, pairs))
        case SetReply(members=members):
            return sorted(map(repr, members))
        case _:
            return reply


# Many commands an example: a long history is what makes most of them do something.
MANY_COMMANDS = settings(
    max_examples=settings().max_examples // 4,  # each is some eighty round trips
    # To find the shortest example takes minutes: pytest would end the test before it names any.
    phases=(Phase.explicit, Phase.reuse, Phase.generate),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)


def assert_agreement(redis, requests, level=COMMAND_LEVEL):
    """Give both the same commands, and compare every reply."""
    machine = KeyValueMachine()
    machine.apply(control_command(LEVEL, b"%d" % level), 0)
    redis.call(b"FLUSHALL")
    for request in requests:
        stamp_ms = int(time.time() * 1000)
        # Redis counts an expired key until somebody looks at it.
        redis.call(b"EXISTS", *KEY_NAMES)
        expected = redis.call(*request)
        actual = as_read(execute(machine, request, stamp_ms))
        is_same = agree(request[0].upper(), expected, actual, NEWER_FIELDS)
        assert is_same, (request, expected, actual)
