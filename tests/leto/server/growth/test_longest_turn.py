"""No turn grows with the data. In a cluster, a turn of a second or two costs the leadership.

Each case gives a node more elements than fit into a step, and another node twice as many. A job
then has to process them all.
"""

import pytest

from leto.control_commands import clock_command
from leto.steps import ELEMENTS_AT_ONCE
from tests.leto.server.growth.counted_node import CountedNode

pytestmark = [pytest.mark.extended, pytest.mark.plain]

SIZE = ELEMENTS_AT_ONCE + 500
TTL_MS = 300
SCRIPT = ("EVAL", "return redis.call('INCR', 'counter')", 0)


# What expires.


def keys(node, size):
    node.load(f"SET {key} 1 PX {TTL_MS}" for key in range(size))


def more_keys(node, size):
    """Enough to take longer than a pass over all buckets."""
    keys(node, 3 * size)


def fields(node, size):
    node.fill(f"HSETEX 0 PX {TTL_MS} FIELDS {{count}}", [(field, 1) for field in range(size)])


def hashes(node, size):
    node.load(f"HSETEX {key} PX {TTL_MS} FIELDS 1 field 1" for key in range(size))


# Who is told.


def nobody(_node, _size):
    pass


def a_subscriber(node, _size):
    node.execute("CONFIG SET notify-keyspace-events Exh")
    node.connect("SUBSCRIBE __keyevent@0__:expired __keyevent@0__:hexpired")


def a_cache(node, size):
    reads = [("EXISTS", *range(start, start + 500)) for start in range(0, size, 500)]
    client = node.connect("HELLO 3", "CLIENT TRACKING ON")
    node.execute(*reads, client=client)
    return client


def a_cache_of_all_keys(node, _size):
    node.connect("HELLO 3", "CLIENT TRACKING ON BCAST")


# How the time comes.


def by_itself(node):
    node.skip_time(TTL_MS)
    node.execute("SET key 1")


def with_a_script(node):
    node.skip_time(TTL_MS)
    node.execute(SCRIPT)


def with_a_rollback(node):
    node.execute("CONFIG SET maxmemory 100mb")
    node.skip_time(TTL_MS)
    node.execute(
        ("EVAL", f"return redis.call('SETBIT', 'large', {2**32 - 1}, 1)", 0), may_fail=True
    )


def with_reads_of_all_keys(node):
    node.skip_time(TTL_MS)
    node.execute("SET key 1", "KEYS *", "SCAN 0", "RANDOMKEY", "SET key 2")


def by_a_correction_of_the_clock(node):
    node.submit(clock_command(node.machine.correction_ms + 2 * TTL_MS))


def at_the_end_of_a_pause(node):
    node.execute(f"HOLDEXPIRY {10 * TTL_MS}")
    node.skip_time(TTL_MS)
    node.execute("SET key 1")
    node.execute("HOLDEXPIRY 0")


def longest_turns(prepare):
    """Return the lines of the longest turn at two sizes."""
    nodes = {size: CountedNode() for size in (SIZE, 2 * SIZE)}
    return [
        node.cost_of(prepare(node, size), counts_memory=False).longest_turn_lines
        for size, node in nodes.items()
    ]


@pytest.mark.parametrize(
    "load,listen,expire",
    [
        (more_keys, nobody, with_reads_of_all_keys),
        (keys, a_subscriber, by_itself),
        (keys, a_subscriber, by_a_correction_of_the_clock),
        (keys, a_cache, by_itself),
        (keys, a_cache_of_all_keys, at_the_end_of_a_pause),
        (fields, nobody, with_a_script),
        (fields, nobody, with_a_rollback),
        (fields, nobody, by_a_correction_of_the_clock),
        (fields, nobody, at_the_end_of_a_pause),
        (hashes, a_subscriber, by_itself),
    ],
)
def test_expiry_runs_in_steps(load, listen, expire):
    def prepare(node, size):
        load(node, size)
        listen(node, size)

        def job():
            expire(node)
            node.world.run(10)
            assert node.machine.key_count < 5

        return job

    small, large = longest_turns(prepare)

    assert large < 1.5 * small


def a_smaller_tracking_table(node, size):
    a_cache(node, size)
    return lambda: node.execute("CONFIG SET tracking-table-max-keys 10")


def a_cache_that_disconnects(node, size):
    return a_cache(node, size).disconnect


def a_search_for_idle_entries(node, size):
    node.load(["XGROUP CREATE X g 0 MKSTREAM", *["XADD X * a 1"] * size])
    node.load(["XREADGROUP GROUP g c STREAMS X >"])
    return lambda: node.execute("XPENDING X g IDLE 3600000 - + 10")


@pytest.mark.parametrize(
    "prepare", [a_smaller_tracking_table, a_cache_that_disconnects, a_search_for_idle_entries]
)
def test_a_long_job_runs_in_steps(prepare):
    small, large = longest_turns(prepare)

    assert large < 1.5 * small
