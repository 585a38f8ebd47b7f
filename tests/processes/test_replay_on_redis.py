"""Many clients use three nodes, and redis-server then executes their commands in the log's order.

Each client pipelines `INCR order`, a few commands, and `INCR order` again. If the two numbers are
consecutive, they give the commands' place in the log. A round is compared up to the first pipeline
that another client's has interrupted.
"""

import random
import re
from functools import partial
from itertools import chain, takewhile
from typing import NamedTuple

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from leto.resp import ErrorReply, MapReply, SetReply
from leto.resp.doubles import parse_double
from tests.properties import (
    test_redis_agreement,
    test_redis_bits,
    test_redis_geo,
    test_redis_hashes,
    test_redis_lists,
    test_redis_sets,
    test_redis_sorted_sets,
    test_redis_streams,
)
from tests.support.concurrent_clients import Servers
from tests.support.redis_agreement import KEY_NAMES, NEWER_FIELDS, TIMED, UNORDERED

# Each strategy, with the commands that it needs first. A round draws from only one of them.
STRATEGIES = [
    (test_redis_agreement.REQUESTS, []),
    (test_redis_bits.REQUESTS, []),
    (test_redis_geo.REQUESTS, []),
    (test_redis_hashes.REQUESTS, []),
    (test_redis_lists.REQUESTS, []),
    (test_redis_lists.SORTING, []),
    (test_redis_sets.REQUESTS, []),
    (test_redis_sorted_sets.REQUESTS, []),
    (
        st.sampled_from(test_redis_streams.REQUESTS.strip().splitlines()).flatmap(
            test_redis_streams.spoken
        ),
        test_redis_streams.BEFORE.strip().splitlines(),
    ),
]
IN_SCRIPT = (b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0")
# These reply whether their time or their random numbers are new, which can be compared.
FRESH_VALUE_SCRIPTS = [
    b"return redis.call('SADD', 'times', table.concat(redis.call('TIME'), '.'))",
    b"return redis.call('SADD', 'draws', math.random(1e9) .. ':' .. math.random(1e9))",
]


XINFO_VARYING_FIELDS = NEWER_FIELDS | set(
    b"idle inactive seen-time active-time entries-read lag radix-tree-keys radix-tree-nodes".split()
)


def ignore_time(reply):
    return min(reply, 1) if isinstance(reply, int) else reply


def ignore_delivery_times(reply):
    match reply:
        case (bytes() as entry_id, *consumer, int(), int() as delivery_count):
            return entry_id, *consumer, delivery_count
        case tuple():
            return tuple(map(ignore_delivery_times, reply))
    return reply


def ignore_varying_fields(reply):
    match reply:
        case (b"name" | b"length", *_):
            fields = zip(reply[::2], map(ignore_varying_fields, reply[1::2]), strict=True)
            return tuple([field for field in fields if field[0] not in XINFO_VARYING_FIELDS])
        case MapReply(pairs=pairs):
            return ignore_varying_fields(sum(pairs, ()))
        case tuple():
            return tuple(map(ignore_varying_fields, reply))
    return reply


def ignore_order(reply):
    match reply:
        case tuple(items) | MapReply(pairs=items) | SetReply(members=items):
            return type(reply), sorted(map(repr, items))
    return reply


def ignore_order_after_cursor(reply):
    return (reply[0], ignore_order(reply[1])) if isinstance(reply, tuple) else reply


def ignore_format_of_scores(reply):
    if isinstance(reply, tuple):
        return tuple(map(ignore_format_of_scores, reply))
    score = parse_double(reply) if isinstance(reply, bytes) else None
    return reply if score is None else score


def ignore_why_block_is_invalid(reply):
    is_invalid = isinstance(reply, ErrorReply) and re.search("BLOCK|timeout", reply.message)
    return "invalid BLOCK" if is_invalid else reply


# All replies that need not equal those of Redis 7.0: a pattern for the command, and what differs.
INEXACT_REPLIES = [
    # Version or encoding: later versions have more fields, count a group's entries differently,
    # allow BLOCK in scripts, and print fewer digits. Only a large sorted set keeps the sign of -0.
    (b"XINFO", ignore_varying_fields),
    (b"XREAD", ignore_why_block_is_invalid),
    (b"Z.*", ignore_format_of_scores),
    # Time: the replay runs later.
    (b"|".join(TIMED), ignore_time),
    (b"XINFO|XPENDING", ignore_delivery_times),
    # Unspecified order.
    (b"|".join(UNORDERED), ignore_order),
    (b".?SCAN", ignore_order_after_cursor),
]


def is_replayable(request):
    """Return False for a request that deletes `order`, depends on the time, or scans a part."""
    name, *arguments = [word.upper() for word in request]
    compares_ttls = name in {b"EXPIRE", b"PEXPIRE"} and {b"GT", b"LT"} & set(arguments)
    may_scan_a_part = name in {b"HSCAN", b"SSCAN", b"ZSCAN"} and b"COUNT" in arguments
    return not (name.startswith(b"FLUSH") or compares_ttls or may_scan_a_part)


def is_same_reply(request, expected, actual):
    name = request[len(IN_SCRIPT) if request[: len(IN_SCRIPT)] == IN_SCRIPT else 0].upper()
    for pattern, ignore in INEXACT_REPLIES:
        if re.fullmatch(pattern, name):
            expected, actual = ignore(expected), ignore(actual)
    return expected == actual


class Pipeline(NamedTuple):
    """Some requests with their replies, and the values of `order` before and after them."""

    first: int
    last: int
    requests: list
    replies: list


def draw_examples(strategy, count):
    examples = []

    @given(st.lists(strategy, min_size=25, max_size=25))
    @settings(
        max_examples=count // 25, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
    )
    def collect(requests):
        examples.extend(filter(is_replayable, requests))

    collect()
    return examples


def draw_request(rng, examples):
    if rng.random() < 0.05:
        return b"EVAL", rng.choice(FRESH_VALUE_SCRIPTS), b"0"
    return (IN_SCRIPT if rng.random() < 0.2 else ()) + rng.choice(examples)


def send_pipelines(examples, seed, client, number):
    rng, pipelines = random.Random(f"{seed} {number}"), []
    client("HELLO 3")
    for _ in range(3):
        requests = [draw_request(rng, examples) for _ in range(rng.randint(1, 6))]
        commands = ["INCR order", *requests, "INCR order"]
        replies = client.pipeline("MULTI", *commands, "EXEC")[-1] if rng.random() < 0.2 else None
        if replies is None or is_discarded(replies):
            replies = client.pipeline(*commands)
        pipelines.append(Pipeline(replies[0], replies[-1], requests, replies[1:-1]))
    return pipelines


def is_discarded(reply):
    return isinstance(reply, ErrorReply) and reply.message.startswith("EXECABORT")


def replay(redis, pipelines):
    """Return each request with the replies of Redis and of Leto, as far as the order is known."""
    ordered = list(takewhile(lambda each: each.last == each.first + 1, sorted(pipelines)))
    requests = [request for pipeline in ordered for request in pipeline.requests]
    actual = [reply for pipeline in ordered for reply in pipeline.replies]
    touch_keys = (b"EXISTS", *KEY_NAMES)  # Redis counts an expired key until a command looks at it
    expected = redis.pipeline(*[each for request in requests for each in (touch_keys, request)])
    return list(zip(requests, expected[1::2], actual, strict=True))


@pytest.mark.parametrize(
    "reply_count, example_count",
    [(3_000, 100), pytest.param(500_000, 3_000, marks=pytest.mark.thorough)],
)
def test_concurrent_clients_get_the_replies_of_redis(
    three_nodes, redis_server, reply_count, example_count
):
    workloads = [(draw_examples(strategy, example_count), setup) for strategy, setup in STRATEGIES]
    compared_count = seed = 0

    with Servers(three_nodes) as nodes, Servers(redis_server) as reference:
        leto, redis = nodes.connect(), reference.connect()
        redis("HELLO 3")
        while compared_count < reply_count:
            examples, setup = workloads[seed % len(workloads)]
            for client in leto, redis:
                client.pipeline("FLUSHALL", "SET order 0", *setup)
            by_client = nodes.run_clients(partial(send_pipelines, examples, seed))
            results = replay(redis, chain.from_iterable(by_client))

            assert [] == [result for result in results if not is_same_reply(*result)]
            compared_count += len(results)
            seed += 1
