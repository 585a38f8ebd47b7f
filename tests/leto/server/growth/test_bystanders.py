"""A request pays nothing for clients and state that it does not touch.

Each case gives a node few or many of something, and returns a job that concerns none of them.
"""

from itertools import count

import pytest

from tests.leto.server.growth.counted_node import CountedNode, least

pytestmark = [pytest.mark.extended, pytest.mark.plain]

SCRIPT = "return redis.call('INCR', 'counter')"
TRACKING = ("HELLO 3", "CLIENT TRACKING ON")


def idle_clients(*commands, job="SET key 1", events=""):
    def prepare(node, size):
        node.execute(("CONFIG", "SET", "notify-keyspace-events", events))
        for number in range(size // 10):
            node.connect(*[command.format(number) for command in commands])
        return lambda: node.execute(job)

    return prepare


def workers_of_one_queue(node, size):
    for _ in range(size // 20):
        node.connect("BRPOP high low 0")
    return lambda: (node.execute("LPUSH low job"), node.world.run(1))


def tracked_keys(node, size):
    keys = count()
    node.execute(f"CONFIG SET tracking-table-max-keys {size}", *TRACKING)
    node.execute(*[("EXISTS", *[next(keys) for _ in range(100)]) for _ in range(size // 100)])
    return lambda: node.execute(f"GET {next(keys)}", "INFO stats")


def sessions(*commands):
    def prepare(node, size):
        node.load(["SESSION REGISTER"] * size)
        numbers = count(1)

        def job():
            number = next(numbers)
            script = ("SESSION", "PERFORM", size, number, number, "EVAL", SCRIPT, 0)
            node.execute(*[command.format(number) for command in commands], script)

        return job

    return prepare


def former_keys(removal):
    """KEYS and its relatives in a database of three keys, which has had many."""

    def prepare(node, size):
        node.load(["MSET a 1 b 1", "SET other 1"])
        node.load(part.format(number) for number in range(size) for part in removal.split(";"))
        node.world.run(2_000)
        return lambda: node.execute("KEYS *", "SCAN 0", "RANDOMKEY")

    return prepare


CASES = {
    "clients that watch": idle_clients("WATCH w{}"),
    "clients that wait for lists": idle_clients("BLPOP q{} 0"),
    "clients that wait for streams": idle_clients("XREAD BLOCK 0 STREAMS x{} $"),
    "waiting clients, with events": idle_clients("BLPOP a{0} b{0} c{0} d{0} 0", events="KEA"),
    "subscribers": idle_clients("SUBSCRIBE c{}", job="PUBLISH other 1"),
    "clients that cache": idle_clients(*TRACKING, "GET t{}"),
    "clients with one prefix": idle_clients("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX flags:"),
    "clients with many prefixes": idle_clients("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX {}:"),
    "workers of one queue": workers_of_one_queue,
    "tracked keys": tracked_keys,
    "sessions": sessions(),
    "sessions that open and close": sessions("SESSION REGISTER", "SESSION CLOSE {}"),
    "deleted keys": former_keys("SET {0} 1; DEL {0}"),
    "expired keys": former_keys("SET {0} 1 PX 1000"),
    "keys with a TTL in the past": former_keys("SET {0} 1; PEXPIREAT {0} 1"),
    "emptied lists": former_keys("RPUSH {0} 1; LPOP {0}"),
    "renamed keys": former_keys("RENAME other {0}; RENAME {0} other"),
    "moved keys": former_keys("SET {0} 1; MOVE {0} 1"),
    "keys that never existed": former_keys("SREM {0} a; PERSIST {0}; DEL {0}x"),
}


@pytest.mark.parametrize("name", CASES)
def test_a_request_does_not_pay_for(name):
    costs = []
    for size in (200, 4_000):
        node = CountedNode()
        job = CASES[name](node, size)
        costs.append(least([node.cost_of(job) for _ in range(3)]))

    assert [] == costs[1].excess_over(costs[0])
