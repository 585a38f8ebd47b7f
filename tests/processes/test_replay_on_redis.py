"""Many clients use a cluster, and redis-server then executes their commands in the log's order.

Each client pipelines `INCR order`, a few commands, and `INCR order` again. If the two numbers are
consecutive, they give the commands' place in the log. A round is compared up to the first pipeline
that another client's has interrupted. With shards, all keys of a round get one hash tag.
"""

import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache, partial
from itertools import chain, cycle, takewhile
from typing import NamedTuple

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from leto.kv import command_for, keys_with_flags
from leto.kv.sharding.slots import SEVERAL_SLOTS, slot_of_request
from leto.resp import ErrorReply, MapReply, SetReply
from leto.resp.doubles import parse_double
from leto_adapters.cluster_client.connection import Unreachable
from leto_adapters.commands import split
from leto_adapters.processes import NodeProcess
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
from tests.support.concurrent_clients import HASH_TAGS, SPLIT_FLAGS, Servers, start_nodes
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
IN_SCRIPT = (b"EVAL", b"return redis.pcall(unpack(ARGV))", b"1")  # then the key `order`
# These reply whether their time or their random numbers are new, which can be compared.
FRESH_VALUE_SCRIPTS = [
    b"return redis.call('SADD', KEYS[1], table.concat(redis.call('TIME'), '.'))",
    b"return redis.call('SADD', KEYS[1], math.random(1e9) .. ':' .. math.random(1e9))",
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
    name = request[len(IN_SCRIPT) + 1 if request[: len(IN_SCRIPT)] == IN_SCRIPT else 0].upper()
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


@cache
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


def with_hash_tag(tag, request):
    """Put `tag` before each key of a request."""
    command = command_for(request)
    found = None if isinstance(command, ErrorReply) else keys_with_flags(command, request)
    keys = {key for key, _ in found or ()}
    return request[0], *[tag + word if word in keys else word for word in request[1:]]


def draw_request(rng, examples, tag):
    if rng.random() < 0.05:
        return b"EVAL", rng.choice(FRESH_VALUE_SCRIPTS), b"1", tag + b"fresh"
    return ((*IN_SCRIPT, tag + b"order") if rng.random() < 0.2 else ()) + rng.choice(examples)


def send_pipelines(examples, tag, seed, client, number):
    rng, pipelines = random.Random(f"{seed} {number}"), []
    client("HELLO 3")
    for _ in range(3):
        requests = [draw_request(rng, examples, tag) for _ in range(rng.randint(1, 6))]
        commands = [(b"INCR", tag + b"order"), *requests, (b"INCR", tag + b"order")]
        replies = client.pipeline("MULTI", *commands, "EXEC")[-1] if rng.random() < 0.2 else None
        if replies is None or is_discarded(replies):
            replies = client.pipeline(*commands)
        pipelines.append(Pipeline(replies[0], replies[-1], requests, replies[1:-1]))
    return pipelines


def is_discarded(reply):
    return isinstance(reply, ErrorReply) and reply.message.startswith("EXECABORT")


def replay(redis, tag, pipelines):
    """Return each request with the replies of Redis and of Leto, as far as the order is known."""
    ordered = list(takewhile(lambda each: each.last == each.first + 1, sorted(pipelines)))
    requests = [request for pipeline in ordered for request in pipeline.requests]
    actual = [reply for pipeline in ordered for reply in pipeline.replies]
    # Redis counts an expired key until a command looks at it.
    touch_keys = with_hash_tag(tag, (b"EXISTS", *KEY_NAMES))
    expected = redis.pipeline(*[each for request in requests for each in (touch_keys, request)])
    return list(zip(requests, expected[1::2], actual, strict=True))


def compare_rounds(ports, redis_ports, tags, example_count):
    """Compare one round after the other, and yield the number of replies in each."""
    workloads = [(draw_examples(strategy, example_count), setup) for strategy, setup in STRATEGIES]
    with Servers(ports) as nodes, Servers(redis_ports) as reference:
        leto, redis = nodes.connect(), reference.connect()
        redis("HELLO 3")
        for seed, (tag, (examples, setup)) in enumerate(zip(cycle(tags), cycle(workloads))):
            tagged = partial(with_hash_tag, tag.encode())
            preparation = [tagged(line.encode().split()) for line in ("SET order 0", *setup)]
            for client in leto, redis:
                client.pipeline("FLUSHALL", *preparation)
            # The patterns of SORT still name keys of any slot.
            requests = [
                r for r in map(tagged, examples) if not tag or slot_of_request(r) != SEVERAL_SLOTS
            ]
            send = partial(send_pipelines, requests, tag.encode(), seed)
            results = replay(redis, tag.encode(), chain.from_iterable(nodes.run_clients(send)))

            assert [] == [result for result in results if not is_same_reply(*result)]
            yield len(results)


@pytest.mark.parametrize(
    "cluster, reply_count, example_count",
    [
        ("three_nodes", 3_000, 100),
        ("two_shards", 1_500, 100),
        pytest.param("three_nodes", 500_000, 3_000, marks=pytest.mark.thorough),
        pytest.param("two_shards", 200_000, 3_000, marks=pytest.mark.thorough),
    ],
)
def test_concurrent_clients_get_the_replies_of_redis(
    request, redis_server, cluster, reply_count, example_count
):
    ports, tags = request.getfixturevalue(cluster), HASH_TAGS if cluster == "two_shards" else [""]

    with closing(compare_rounds(ports, redis_server, tags, example_count)) as rounds:
        while reply_count > 0:
            reply_count -= next(rounds)


def test_the_replies_stay_those_of_redis_across_a_split_and_a_planned_stop(new_node, redis_server):
    old, leader, *others = start_nodes(new_node, "old", "new1", "new2", "new3")
    stop_has_begun = threading.Event()

    def split_and_stop():
        assert 0 == split.main(["new1", "new2", "new3", "-a", str(old.port), *SPLIT_FLAGS])
        if not leader.is_leading():
            next(filter(NodeProcess.is_leading, others)).execute("RAFT", "TRANSFER", leader.name)
        stop_has_begun.set()
        assert 0 == leader.stop()

    compare = partial(compare_rounds, [old.port, others[0].port], redis_server, HASH_TAGS, 100)
    with closing(compare()) as rounds, ThreadPoolExecutor() as pool:
        next(rounds)
        changes = pool.submit(split_and_stop)
        try:
            while not changes.done():
                next(rounds)
        except Unreachable:  # a write that is on its way to the exiting node has an unknown outcome
            assert stop_has_begun.is_set()
        changes.result()
    with closing(compare()) as rounds:
        assert next(rounds) + next(rounds) > 0
