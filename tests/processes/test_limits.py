"""A node at its limits, as its clients meet it."""

import contextlib
import os
import resource
import socket
import subprocess
import sys

import pytest
import redis

from leto.resp import ErrorReply
from leto_adapters.processes import wait_until
from tests.support.real_nodes import start


@pytest.fixture(scope="module")
def node(new_node):
    node = new_node("id1")
    start(node)
    return node


def connect(node):
    return socket.create_connection(("127.0.0.1", node.port), timeout=10)


def all_of(connection):
    with connection.makefile("rb") as received:
        return received.read()


def test_a_client_that_has_ended_its_side_gets_its_replies(node):
    for number in range(1, 21):
        with connect(node) as connection:
            connection.sendall(b"INCR n\r\n")
            connection.shutdown(socket.SHUT_WR)

            assert b":%d\r\n" % number == all_of(connection)


@pytest.mark.parametrize("size_mb", [65, 100])
def test_a_value_that_is_too_large_is_refused_in_words(node, size_mb):
    with redis.Redis(port=node.port) as client, pytest.raises(redis.ResponseError) as refused:
        client.set("a", bytes(size_mb * 1_000_000 + 3_000_000))

    assert "Protocol error: invalid bulk length" == str(refused.value)


MIB = 2**20
TOO_MUCH_ROOM = "ERR the script needs more room than its entry of the log has left"


LARGE = "redis.call('SETRANGE', 'large', 31 * 2^20, 'x')"


def names(count, text="k{}"):
    return [text.format(number) for number in range(count)]


# By what is limited: a request just below the limit, one just above it, and the error.
# They are built on demand, because they take 200 MB.
LIMITS = {
    "command": lambda: (
        ["ECHO", "x" * (64 * MIB - 100)],
        ["ECHO", "x" * (64 * MIB + 1)],
        "ERR Protocol error: invalid bulk length",
    ),
    "write": lambda: (
        ["SET", "a", "x" * (32 * MIB - 100)],
        ["SET", "a", "x" * (32 * MIB)],
        "ERR the command has 33554465 bytes, but the limit is 33554432",
    ),
    "arguments": lambda: (
        ["SINTER", *names(99_999)],
        ["SINTER", *names(100_000)],
        "ERR 'sinter' takes at most 100000 arguments",
    ),
    "settings": lambda: (
        ["CONFIG", "GET", *names(998, "k{}*")],
        ["CONFIG", "GET", *names(100_000, "k{}*")],
        "ERR 'config' takes at most 1000 arguments",
    ),
    "prefixes": lambda: (
        ["CLIENT", "TRACKING", "ON", "BCAST", *["PREFIX", "a", "PREFIX", "b"] * 249],
        [
            "CLIENT",
            "TRACKING",
            "ON",
            "BCAST",
            *[w for one in names(50_000) for w in ("PREFIX", one)],
        ],
        "ERR 'client' takes at most 1000 arguments",
    ),
    "patterns": lambda: (
        ["PSUBSCRIBE", *names(9_999, "k{}*")],
        ["PSUBSCRIBE", *names(10_000, "k{}*")],
        "ERR 'psubscribe' takes at most 10000 arguments",
    ),
    "rules": lambda: (
        ["ACL", "SETUSER", "eve", f"({' '.join(names(990, '~k{}'))})"],
        ["ACL", "SETUSER", "eve", f"({' '.join(names(100_000, '~k{}'))})"],
        "ERR a user has at most 1000 rules",
    ),
    "all rules": lambda: (
        ["ACL", "SETUSER", "bob", *names(990, "~k{}")],
        ["ACL", "SETUSER", "bob", *names(20, "~more{}")],
        "ERR a user has at most 1000 rules",
    ),
    "pattern": lambda: (
        ["KEYS", "[^a]" * 1_024],
        ["KEYS", "[^a]" * 1_025],
        "ERR a pattern has at most 4096 bytes",
    ),
    "pattern of a user": lambda: (
        ["ACL", "SETUSER", "ann", f"(~{'k' * 4_090})"],
        ["ACL", "SETUSER", "ann", f"(~{'k' * 5_000})"],
        "ERR a pattern has at most 4096 bytes",
    ),
    "steps": lambda: (
        ["EVAL", "for i = 1, 19 * 10^6 do end return 1", "0"],
        ["EVAL", "for i = 1, 21 * 10^6 do end return 1", "0"],
        "ERR the script needs too many steps",
    ),
    "memory": lambda: (
        ["EVAL", "return #string.rep('x', 30 * 2^20)", "0"],
        ["EVAL", "return #string.rep('x', 130 * 2^20)", "0"],
        "ERR the script needs too much memory",
    ),
    "reply to a script": lambda: (
        ["EVAL", f"{LARGE} return #redis.call('MGET', 'large', 'large')", "0"],
        ["EVAL", f"{LARGE} return #redis.call('MGET', 'large', 'large', 'large')", "0"],
        "ERR the script needs too much memory",
    ),
    "writes of a script": lambda: (
        ["EVAL", "redis.call('SET', 'b', string.rep('x', 31 * 2^20)) return 1", "0"],
        ["EVAL", "redis.call('SET', 'b', string.rep('x', 33 * 2^20)) return 1", "0"],
        TOO_MUCH_ROOM,
    ),
    "result of a script": lambda: (
        ["EVAL", "return string.rep('x', 31 * 2^20)", "0"],
        ["EVAL", "return string.rep('x', 33 * 2^20)", "0"],
        TOO_MUCH_ROOM,
    ),
    "priority": lambda: (
        ["RAFT", "PRIORITY", "id1", "100"],
        ["RAFT", "PRIORITY", "id1", "101"],
        "ERR the priority must be a number from 0 to 100",
    ),
    "lease": lambda: (
        ["RAFT", "LEASE", "60000"],
        ["RAFT", "LEASE", "60001"],
        "ERR a lease must be between 0 and 60 seconds",
    ),
}


@pytest.mark.parametrize("limited", LIMITS)
def test_a_request_below_a_limit_works_and_one_above_it_is_refused(node, limited):
    below, above, error = LIMITS[limited]()

    # On a busy machine, a node may stand still, and refuse a write for that reason.
    assert wait_until(lambda: not isinstance(node.execute(*below, timeout_s=60), ErrorReply), 60)

    refused = node.execute(*above, timeout_s=60)

    assert isinstance(refused, ErrorReply)
    assert refused.message.startswith(error)


def test_leaked_connections_do_not_end_a_node(new_node):
    node = new_node("id1")  # the shared node may be taking a snapshot of the large values
    start(node)
    first = redis.Redis(port=node.port)
    assert first.set("a", "b")
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (40, 40))
    with contextlib.ExitStack() as leaked:
        with contextlib.suppress(OSError):
            for _ in range(60):
                leaked.enter_context(contextlib.closing(connect(node)))

        assert first.set("a", "c")
        assert first.bgsave()

    assert wait_until(lambda: first.info("persistence")["snapshot_last_index"], timeout_s=60)
    assert node.exit_code is None


def test_a_node_whose_log_is_not_read_serves_and_ends(new_node):
    node = new_node("id2")
    unread, stuck = os.pipe()
    os.set_blocking(stuck, False)
    with contextlib.suppress(BlockingIOError):
        while os.write(stuck, bytes(1)):
            pass
    os.set_blocking(stuck, True)
    command = [sys.executable, "-m", "leto_adapters.command_line", *node.flags]
    node.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=stuck)
    assert wait_until(node.is_ready, timeout_s=60)

    assert 0 == node.stop()

    os.close(unread)
    os.close(stuck)
