"""Scripts store the same on every node, whatever its processor, C library and memory."""

import random
import time

import pytest
import redis

from tests.support.real_nodes import start

FORWARD = ("-writes", "forward")
OTHERS = {  # other digits of math.exp, and another alphabet
    "GLIBC_TUNABLES": "glibc.cpu.hwcaps=-AVX2,-FMA,-FMA4,-AVX",
    "LC_ALL": "tr_TR.ISO-8859-9",
}
SCRIPTS = [
    "return redis.call('ZADD', KEYS[1], math.exp(-tonumber(ARGV[1]) / 1000), ARGV[1])",
    "return redis.call('RPUSH', KEYS[1], (tonumber(ARGV[1]) / 7) ^ 0.3, math.sin(ARGV[1]))",
    "return redis.call('RPUSH', KEYS[1], string.upper('\\246\\252i' .. ARGV[1]), math.random())",
    "return redis.call('RPUSH', KEYS[1], tostring(select(2, pcall(cjson.decode, '[' .. ARGV[1]))))",
    "redis.call('SADD', KEYS[1], ARGV[1], 'a', 'b') return redis.call('SPOP', KEYS[1])",
    """local function deep(n) return n == 0 and 0 or 1 + deep(n - 1) end
       return redis.call('RPUSH', KEYS[1], tostring(pcall(deep, tonumber(ARGV[1]) * 100)))""",
    "return redis.call('XADD', KEYS[1], 'MAXLEN', 100, '*', 'time', redis.call('TIME')[1])",
]
LARGE = """local kept, count = {}, 0
pcall(function() for i = 1, 400 do kept[i] = string.rep(i .. ',', 200000):sub(2) count = i end end)
kept = nil return redis.call('RPUSH', KEYS[1], count)"""


@pytest.mark.thorough
@pytest.mark.parametrize("seconds", [1, 60])
def test_nodes_of_different_machines_hold_the_same(new_node, monkeypatch, seconds):
    first = new_node(f"first{seconds}", *FORWARD)
    join = ("-join", f"127.0.0.1:{first.port}")
    others = [new_node(f"{name}{seconds}", *join, *FORWARD) for name in ("second", "third")]
    start(first)
    start(others[0])
    with monkeypatch.context() as patched:
        for name, value in OTHERS.items():
            patched.setenv(name, value)
        start(others[1])
    clients = [redis.Redis(port=node.port) for node in (first, *others)]

    end, number = time.monotonic() + seconds, 0
    while time.monotonic() < end or number < 2 * len(SCRIPTS):
        client, text = random.choice(clients), SCRIPTS[number % len(SCRIPTS)]
        client.eval(text, 1, f"key{number % len(SCRIPTS)}", number)
        number += 1
    # On a busy machine, allocating that much can stop the leader for an election timeout.
    for _ in range(5):
        with pytest.raises(redis.ResponseError) as rejection:
            clients[2].eval(LARGE, 1, "large")
        if "the leader was lost" not in str(rejection.value):
            break

    assert rejection.match("too much memory, and has changed nothing")
    assert 0 == clients[2].exists("large")
    assert all(
        client.execute_command("RAFT COMPARE") == b"Equal: 3 of 3 nodes" for client in clients
    )
    others[1].kill()
    start(others[1])
    assert clients[0].execute_command("RAFT COMPARE") == b"Equal: 3 of 3 nodes"
