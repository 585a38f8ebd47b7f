"""Small programs with many clients, whose invariants hold on redis-server and on Leto."""

import time
from collections import Counter
from hashlib import sha1
from itertools import chain, pairwise

import pytest

from leto.resp import OK, ErrorReply
from tests.support.concurrent_clients import CLIENT_COUNT, HASH_TAGS, in_one_shard

DRAW = "math.random(1e9) .. '-' .. math.random(1e9)"
LIMITER = """
local now = redis.call('TIME')
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now[1] - 600)
if redis.call('ZCARD', KEYS[1]) >= 100 then return 0 end
redis.call('ZADD', KEYS[1], now[1], now[1] .. ':' .. now[2])
return 1
"""
LIBRARY = f"""#!lua name=programs
redis.register_function('limit', function(KEYS) {LIMITER} end)
redis.register_function('draw', function() return {DRAW} end)
"""


def repeat_everywhere(servers, count, *command):
    """Let each client send a command `count` times, and return all replies."""
    by_client = servers.run_clients(lambda client, _: [client(*command) for _ in range(count)])
    return list(chain.from_iterable(by_client))


def to_microseconds(reply):
    return int(reply[0]) * 1_000_000 + int(reply[1])


# Scripts, time and random choices.


@pytest.mark.parametrize("call", [("EVAL", LIMITER), ("FCALL", "limit")], ids=lambda call: call[0])
def test_a_limiter_that_names_hits_by_their_time_keeps_its_limit(servers, call):
    servers.connect()("FUNCTION LOAD REPLACE", LIBRARY)

    assert 100 == sum(repeat_everywhere(servers, 10, *call, 1, "hits"))


@pytest.mark.parametrize(
    "call",
    [("EVAL", f"return {DRAW}"), ("EVAL_RO", f"return {DRAW}"), ("FCALL", "draw")],
    ids=lambda call: call[0],
)
def test_each_script_draws_its_own_random_numbers(servers, call):
    servers.connect()("FUNCTION LOAD REPLACE", LIBRARY)

    ids = repeat_everywhere(servers, 10, *call, 0)

    assert len(ids) == len(set(ids))


def test_a_seed_gives_every_script_the_same_sequence(servers):
    ids = repeat_everywhere(servers, 2, "EVAL", f"math.randomseed(7) return {DRAW}", 0)

    assert 1 == len(set(ids))


@pytest.mark.parametrize("node", [0, 1])
def test_the_times_in_a_pipeline_give_its_order(servers, node):
    # SORT keeps a fast redis-server from answering twice in one microsecond.
    client = servers.connect(node)
    client("RPUSH numbers", *range(100))

    replies = client.pipeline(*["SORT_RO numbers", "TIME"] * 50)

    times = [to_microseconds(reply) for reply in replies[1::2]]
    assert sorted(set(times)) == times


def test_the_times_in_pipelined_transactions_give_their_order(servers):
    client = servers.connect()
    client("RPUSH numbers", *range(100))

    replies = client.pipeline(*["MULTI", "SORT_RO numbers", "TIME", "EXEC"] * 50)

    times = [to_microseconds(reply[1]) for reply in replies[3::4]]
    assert sorted(set(times)) == times


def test_a_script_that_was_sent_once_runs_on_all_keys(servers):
    client, source = servers.connect(), "return redis.call('INCR', KEYS[1])"
    digest = sha1(source.encode()).hexdigest()

    for first, second in HASH_TAGS, HASH_TAGS[::-1]:
        client.pipeline("FLUSHALL", "SCRIPT FLUSH", ("EVAL", source, 1, first))

        assert (1,) == client("SCRIPT EXISTS", digest)
        assert (1,) == client.pipeline("MULTI", f"EVALSHA {digest} 1 {second}", "EXEC")[-1]


def test_random_reads_do_not_repeat_on_another_node(servers):
    servers.connect()("SADD tickets", *range(1_000))

    draws = repeat_everywhere(servers, 2, "SRANDMEMBER tickets -8")

    assert len(draws) == len(set(draws))


def test_pops_do_not_repeat_in_another_new_database(servers):
    client, winners = servers.connect(), set()

    for db_index in 1, 2, 3:
        client.pipeline(("SELECT", db_index), ("SADD", "tickets", *range(1_000)))
        winners.add(client("SPOP tickets 8"))

    assert 3 == len(winners)


# Blocking commands.


def test_each_job_reaches_exactly_one_blocked_worker(servers):
    def work(client, number):
        if number % 2:
            return [client("BLPOP jobs 0")[1] for _ in range(10)]
        for job in range(10):
            client("RPUSH jobs", number * 5 + job)
        return []

    jobs = chain.from_iterable(servers.run_clients(work, 20))

    assert list(range(100)) == sorted(map(int, jobs))


def test_each_entry_reaches_exactly_one_consumer_of_a_group(servers):
    servers.connect()("XGROUP CREATE jobs workers $ MKSTREAM")

    def work(client, number):
        if number % 2:
            read = f"XREADGROUP GROUP workers {number} COUNT 1 BLOCK 0 STREAMS jobs >"
            return [client(read)[0][1][0][0] for _ in range(5)]
        return [client("XADD jobs * job 1") for _ in range(5)]

    ids = servers.run_clients(work, 20)

    assert sorted(chain(*ids[::2])) == sorted(chain(*ids[1::2]))


def test_the_clients_of_every_node_get_turns_with_a_shared_token(servers):
    holders = []
    servers.connect()("RPUSH token 1")

    def work(client, number):
        while len(holders) < 150:
            client("BLPOP token 0")
            holders.append(number % 3)
            time.sleep(0.003)
            client("RPUSH token 1")

    servers.run_clients(work)

    turns = Counter(holders[:150])
    assert min(turns[node] for node in range(3)) >= 15, turns


# WATCH.


@pytest.mark.parametrize("read, write", [("GET n", "SET n"), ("HGET n f", "HSET n f")])
def test_optimistic_increments_are_never_lost(servers, read, write):
    def increment(client, _number):
        outcome = None
        while not isinstance(outcome, tuple):
            _, value = client.pipeline("WATCH n", read)
            outcome = client.pipeline("MULTI", f"{write} {int(value or 0) + 1}", "EXEC")[-1]

    servers.run_clients(increment)

    assert CLIENT_COUNT == int(servers.connect()(read))


def test_a_watched_list_that_rename_replaces_fails_the_transaction(servers):
    producer, worker = servers.connect(0), servers.connect(1)
    producer.pipeline("RPUSH {q}new a", "RENAME {q}new {q}batch", "RPUSH {q}new b")
    worker("WATCH {q}batch")

    producer("RENAME {q}new {q}batch")
    worker.pipeline("MULTI", "DEL {q}batch", "EXEC")

    assert (b"b",) == worker("LRANGE {q}batch 0 -1")


@pytest.mark.parametrize(
    "write, reads",
    [
        ("RPUSH job 1", ["LRANGE job 0 -1"]),
        ("SET job 1", ["GET job"]),
        ("SET job 1", ["EVAL return(redis.call('GET',KEYS[1])) 1 job"]),
        ("SET job 1", ["INCR {job}polls", "GET job", "INCR {job}polls"]),
    ],
)
def test_a_job_that_came_and_went_under_watch_is_not_done_twice(servers, write, reads):
    other, worker = servers.connect(0), servers.connect(1)
    worker("WATCH job")
    other(write)
    assert all(worker.pipeline(*reads))

    other.pipeline("DEL job", "INCR {job}done")
    worker.pipeline("MULTI", "DEL job", "INCR {job}done", "EXEC")

    assert b"1" == worker("GET {job}done")


def test_an_update_under_a_lock_is_not_lost_to_a_client_that_watches_the_lock(servers):
    rival, client = servers.connect(0), servers.connect(1)
    rival("SET {lock}stock 10")
    assert [OK, 0, b"10"] == client.pipeline("WATCH lock", "EXISTS lock", "GET {lock}stock")

    rival.pipeline("SET lock token NX", "DECRBY {lock}stock 5", "DEL lock")
    client.pipeline("MULTI", "SET {lock}stock 9", "EXEC")

    assert b"5" == client("GET {lock}stock")


UNDONE_CHANGES = {  # of a lock that is free, or else has the value A
    "delete": ([], ["SET {k}lock 1", "DEL {k}lock"]),
    "same-value": (["SET {k}lock A"], ["SET {k}lock B", "SET {k}lock A"]),
    "rename": (["SET {k}lock A"], ["RENAME {k}lock {k}away", "RENAME {k}away {k}lock"]),
    "script": (
        [],
        [("EVAL", "redis.call('SADD', KEYS[1], 1) redis.call('DEL', KEYS[1])", 1, "{k}lock")],
    ),
}


@pytest.mark.parametrize("setup, change", UNDONE_CHANGES.values(), ids=UNDONE_CHANGES)
def test_no_update_is_lost_while_clients_watch_a_lock_that_changes_back(servers, setup, change):
    """Each client increments a counter in turn under WATCH, and beside a change of the lock."""
    servers.connect().pipeline("SET {k}count 0", *setup)

    def increment(client, _number):
        increments = 0
        for _ in range(10):
            client.pipeline("MULTI", *change, "INCR {k}count", "EXEC")
            _, count = client.pipeline("WATCH {k}lock", "GET {k}count")
            update = ("MULTI", *change, f"SET {{k}}count {int(count) + 1}", "EXEC")
            increments += 1 + isinstance(client.pipeline(*update)[-1], tuple)
        return increments

    increments = sum(servers.run_clients(increment, 3))

    assert increments == int(servers.connect()("GET {k}count"))


def test_contention_for_other_keys_aborts_no_transaction(servers):
    def update(client, number):
        client(f"SET {{k}}own{number} 0")
        commands = (f"WATCH {{k}}own{number}", "MULTI", f"INCR {{k}}own{number}", "INCR {k}all")
        return [client.pipeline(*commands, "EXEC")[-1] for _ in range(5)]

    assert None not in chain.from_iterable(servers.run_clients(update))


# Subscriptions.


@in_one_shard
@pytest.mark.parametrize(
    "start, end",
    [("SUBSCRIBE", "UNSUBSCRIBE"), ("PSUBSCRIBE", "PUNSUBSCRIBE"), ("SUBSCRIBE", "RESET")],
)
def test_a_subscription_gets_exactly_the_messages_between_its_start_and_end(servers, start, end):
    def work(publisher, number):
        subscriber, channel, received = servers.connect(number + 1), f"channel{number}", []
        for _ in range(5):
            publisher("PUBLISH", channel, "before")
            subscriber(start, channel)
            publisher("PUBLISH", channel, "during")
            reply = subscriber(end)
            while isinstance(reply, tuple) and reply[0].endswith(b"message"):
                received.append(reply[-1])
                reply = subscriber.read()
        return received

    assert [[b"during"] * 5] * 3 == servers.run_clients(work, 3)


def test_every_subscriber_gets_the_messages_of_each_publisher_in_order(servers):
    subscribers = [servers.connect(node) for node in range(3)]
    for subscriber in subscribers:
        subscriber("SUBSCRIBE orders")
    sent = [(number, count) for number in range(CLIENT_COUNT) for count in range(5)]

    servers.run_clients(
        lambda client, number: [client("PUBLISH orders", f"{number} {n}") for n in range(5)]
    )

    for subscriber in subscribers:
        received = [tuple(map(int, push[2].split())) for push in subscriber.receive(len(sent))]
        assert sent == sorted(received, key=lambda message: message[0])


def test_a_burst_of_messages_arrives_whole(servers):
    subscriber, numbers = servers.connect(1), range(15_000 if len(servers.ports) == 2 else 1_000)
    subscriber("SUBSCRIBE burst")
    script = "for i = ARGV[1], ARGV[1] + 999 do redis.call('PUBLISH', 'burst', i) end"

    servers.connect().pipeline(*[("EVAL", script, 0, first) for first in numbers[::1_000]])

    assert list(numbers) == [int(push[2]) for push in subscriber.receive(len(numbers))]


def test_a_channel_may_begin_like_those_of_keyspace_events(servers):
    subscriber = servers.connect(1)
    subscriber.pipeline("SUBSCRIBE __keycloak", "PSUBSCRIBE __keycloak*")

    servers.connect()("PUBLISH __keycloak logout")

    assert [b"logout"] * 2 == [push[-1] for push in subscriber.receive(2)]


def test_a_script_learns_that_its_message_has_a_receiver(servers):
    for node in range(len(servers.ports)):
        servers.connect(node)("SUBSCRIBE counted")

    counts = repeat_everywhere(servers, 1, "EVAL", "return redis.call('PUBLISH', 'counted', 1)", 0)

    assert {1} == set(counts)


@in_one_shard
def test_the_events_and_messages_of_a_script_keep_their_order(servers):
    client, subscriber = servers.connect(), servers.connect(1)
    client("CONFIG SET notify-keyspace-events KA")
    servers.callback(client, "CONFIG SET notify-keyspace-events", "")
    subscriber.pipeline("CONFIG GET notify-*", "SUBSCRIBE news", "SUBSCRIBE __keyspace@0__:key")
    script = (
        "redis.call('SET', 'key', 1) redis.call('PUBLISH', 'news', 'done') redis.call('DEL', 'key')"
    )

    client("EVAL", script, 1, "key")

    assert [b"set", b"done", b"del"] == [push[2] for push in subscriber.receive(3)]


# Tracking.


@in_one_shard
def test_a_redirect_to_a_client_of_any_node_works_or_is_rejected(servers):
    clients = [servers.connect(number) for number in range(CLIENT_COUNT)]
    listener, reader = clients[10:12]
    listener_id = listener("CLIENT ID")
    listener("SUBSCRIBE __redis__:invalidate")

    reply, *_ = reader.pipeline(f"CLIENT TRACKING ON REDIRECT {listener_id}", "GET a", "SET a 1")

    assert isinstance(reply, ErrorReply) or (b"a",) == listener.read()[2]


@in_one_shard
def test_every_cache_learns_of_the_last_write(servers):
    def work(client, number):
        if number % 2:
            return [client("INCR price") for _ in range(5)]
        listener = servers.connect(number)
        client("CLIENT TRACKING ON REDIRECT", listener("CLIENT ID"))
        listener("SUBSCRIBE __redis__:invalidate")
        while (cached := client("GET price")) != b"50":
            listener.read()  # times out if an invalidation is lost
        return cached

    assert [b"50"] * 10 == servers.run_clients(work, 20)[::2]


# Expiry.


def test_the_leases_of_an_expiring_lock_never_overlap(servers):
    acquire = "return redis.call('SET', KEYS[1], 1, 'NX', 'PX', 20) and redis.call('PEXPIRETIME', KEYS[1])"

    def take_lock(client, _number):
        while (end_ms := client("EVAL", acquire, 1, "lock")) is None:
            time.sleep(0.005)
        return end_ms

    ends_ms = sorted(servers.run_clients(take_lock, 9))

    assert all(later - earlier >= 20 for earlier, later in pairwise(ends_ms))


def test_a_key_that_one_client_has_seen_expire_is_gone_for_all(servers):
    clients = [servers.connect(node) for node in range(3)]
    for observer in clients:
        observer("SET lease 1 PX 20")

        while observer("EXISTS lease"):
            pass

        assert [None] * 3 == [client("GET lease") for client in clients]
