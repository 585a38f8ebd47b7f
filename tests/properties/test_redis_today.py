"""Random commands of each type get the same replies from Leto and from the newest servers."""

import random
import time

import pytest

from leto.control_commands import LEVEL, control_command
from leto.kv import KeyValueMachine
from leto.levels import COMMAND_LEVEL
from leto.resp import RESP2, RESP3
from tests.leto.kv.lua.test_scripts import Leader
from tests.support.random_requests import random_request
from tests.support.redis_agreement import Redis, agree, as_read, execute

COMMANDS_PER_HISTORY = 60
HISTORIES = 8

# How often each command comes.
HASHES = """
    HSET*6 HSETNX HINCRBY HINCRBYFLOAT HDEL HGETALL HLEN HVALS COPY RENAME
    HEXPIRE*2 HPEXPIRE*2 HEXPIREAT HPEXPIREAT HTTL HPTTL HEXPIRETIME HPEXPIRETIME HPERSIST
    HGETDEL HGETEX*3 HSETEX*3
"""

STRINGS = """
    SET*5 GET MGET EXISTS TTL*2 PTTL EXPIRETIME SETEX GETDEL GETEX INCRBYFLOAT
    INCREX*4 DELEX*2 DIGEST MSETEX*3
"""
STREAMS = """
    XADD*6 XRANGE XREVRANGE XLEN XDEL XTRIM*2 XDELEX*3 XACKDEL*3 XACK XPENDING*2 XREAD XREADGROUP*6
    XGROUP|SETID XCLAIM XAUTOCLAIM XNACK*3 XINFO|GROUPS XINFO|STREAM XGROUP|CREATECONSUMER XGROUP|DELCONSUMER
    XCFGSET
"""
BITS = "SET*3 GET*2 BITOP*6 BITCOUNT BITPOS SETBIT GETBIT"
SCORES = "ZADD*4 ZUNION ZINTER ZUNIONSTORE*2 ZINTERSTORE*2 ZRANGE*2 ZDIFF ZREM ZSCORE"
RANGES = """
    ZADD*6 ZRANGE*3 ZRANGESTORE*2 ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX ZREVRANGE
    ZCOUNT ZLEXCOUNT ZRANK ZREVRANK ZPOPMIN ZPOPMAX ZMPOP*2 ZINCRBY ZMSCORE ZCARD ZREMRANGEBYRANK
    ZREMRANGEBYSCORE ZREMRANGEBYLEX ZINTERCARD ZDIFFSTORE
"""
LISTS = """
    RPUSH*3 LPUSH*2 LPOP RPOP LINDEX LRANGE*2 LSET LINSERT LREM LTRIM LPOS*2 LMOVE RPOPLPUSH LMPOP*2 LLEN
    LPUSHX RPUSHX COPY RENAME DEL TYPE
"""
SETS = """
    SADD*5 SREM SISMEMBER SMISMEMBER SMEMBERS*2 SCARD SMOVE SUNION SINTER SDIFF SUNIONSTORE SINTERSTORE
    SDIFFSTORE SINTERCARD*2 TYPE COPY
"""
FIRST = {
    STREAMS: [
        b"XGROUP CREATE a readers 0 MKSTREAM",
        b"XGROUP CREATE b readers 0 MKSTREAM",
        b"XGROUP CREATE b others 0",
        b"XADD a 1-1 f v",
        b"XADD a 1-2 f v",
        b"XADD b 2-1 f v",
        b"XREADGROUP GROUP readers one STREAMS a b > >",
    ]
}


def names_in(text):
    for word in text.split():
        name, _, count = word.partition("*")
        yield from [name.encode()] * int(count or 1)


def assert_same_answers(server, commands, protocol, history):
    names = list(names_in(commands))
    rng = random.Random(f"{names} {protocol} {history}")
    machine = KeyValueMachine()
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), 0)
    server.call(b"FLUSHALL")
    first = [tuple(line.split()) for line in FIRST.get(commands, ())]
    chosen = [random_request(rng, rng.choice(names)) for _ in range(COMMANDS_PER_HISTORY)]
    requests, stamp_ms = [], 0
    for request in first + chosen:
        requests.append(request)
        stamp_ms = max(stamp_ms + 1, int(time.time() * 1000))  # what comes first is idle for longer
        expected = server.call(*request)
        actual = as_read(execute(machine, request, stamp_ms), protocol)
        assert agree(request[0], expected, actual), (expected, actual, requests)


@pytest.mark.parametrize("protocol", [RESP2, RESP3])
@pytest.mark.parametrize(
    "commands",
    [STRINGS, BITS, HASHES, LISTS, SETS, SCORES, RANGES, STREAMS],
    ids=["strings", "bits", "hashes", "lists", "sets", "scores", "ranges", "streams"],
)
def test_commands_are_answered_as_todays_redis_does(todays_redis, commands, protocol):
    server = Redis(todays_redis, protocol)

    for history in range(HISTORIES):
        assert_same_answers(server, commands, protocol, history)

    server.close()


@pytest.mark.parametrize("protocol", [RESP2, RESP3])
def test_places_in_polygons_are_those_of_todays_valkey(todays_valkey, protocol):
    server, machine, rng = Redis(todays_valkey, protocol), KeyValueMachine(), random.Random(1)
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), 0)
    server.call(b"FLUSHALL")

    def position(longitude, latitude, around):
        return [
            b"%.4f" % (middle + rng.uniform(-around, around)) for middle in (longitude, latitude)
        ]

    for number in range(300):
        middle = rng.choice([(0, 0), (10, 50), (-120, -60), (170, 40)])
        request = (b"GEOADD", b"places", *position(*middle, 9), b"%d" % number)
        assert server.call(*request) == machine.apply(request, 0)
    for _ in range(100):
        middle = rng.choice([(0, 0), (10, 50), (-120, -60), (165, 40)])
        count = rng.randint(3, 6)
        vertices = [word for _ in range(count) for word in position(*middle, 12)]
        area = (b"BYPOLYGON", b"%d" % count, *vertices, b"ASC", b"WITHDIST")
        request = (b"GEOSEARCH", b"places", *area)
        assert server.call(*request) == as_read(machine.read(request, 0), protocol), request

    server.close()


@pytest.mark.parametrize("protocol", [RESP2, RESP3])
def test_a_scan_without_scores_is_that_of_todays_valkey(todays_valkey, protocol):
    server, machine, rng = Redis(todays_valkey, protocol), KeyValueMachine(), random.Random(1)
    server.call(b"FLUSHALL")
    options = [b"NOSCORES", b"noscores", b"MATCH a*", b"COUNT 100", b"COUNT 0", b"MATCH"]

    for _ in range(100):
        write = (b"ZADD", b"z", b"%d" % rng.randrange(9), bytes(rng.choices(b"ab", k=2)))
        assert server.call(*write) == machine.apply(write, 0)
        words = b" ".join(rng.choices(options, k=rng.randint(1, 3))).split()
        request = (b"ZSCAN", rng.choice([b"z", b"z", b"missing"]), b"0", *words)
        expected, actual = server.call(*request), as_read(machine.read(request, 0), protocol)
        assert agree(b"ZSCAN", expected, actual), (request, expected, actual)

    server.close()


def test_a_script_may_call_blocking_pops_which_do_not_wait(todays_redis):
    server, leader = Redis(todays_redis, RESP2), Leader(COMMAND_LEVEL)
    server.call(b"FLUSHALL")
    pops = b"""BLPOP l 0, BRPOP none l 0, BLMOVE l m LEFT RIGHT 0, BRPOPLPUSH l m 0, BLMPOP 0 1 l LEFT,
        BZPOPMIN z 0, BZPOPMAX z 0, BZMPOP 0 1 z MIN"""
    fill = b"RPUSH l a b c d e f, ZADD z 1 a 2 b 3 c 4 d"
    lines = b",".join([pops, fill, pops, b"LRANGE l 0 -1, LRANGE m 0 -1, ZRANGE z 0 -1"])

    for line in lines.split(b","):
        request = (b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *line.split())
        assert server.call(*request) == as_read(leader.do(*request), RESP2), line

    server.close()


def with_ids_numbered(reply, known):
    """The reply with a number for each id that was made of the time."""
    if isinstance(reply, tuple):
        return tuple([with_ids_numbered(one, known) for one in reply])
    is_id = isinstance(reply, bytes) and b"-" in reply and reply != b"0-0"
    return known.setdefault(reply, len(known)) if is_id else reply


def test_entries_that_a_producer_sends_again_are_those_of_todays_redis(todays_redis):
    server, machine, rng = Redis(todays_redis, RESP2), KeyValueMachine(), random.Random(1)
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), 0)
    server.call(b"FLUSHALL")
    known, stamp_ms = ({}, {}), int(time.time() * 1000)
    lines = """
        XADD s IDMP PRODUCER NAME * f v
        XADD s MAXLEN 2 IDMP PRODUCER NAME * f v
        XADD s IDMPAUTO PRODUCER * f NAME g v
        XADD s IDMPAUTO PRODUCER * g v f NAME
        XCFGSET s IDMP-MAXSIZE NUMBER
        XCFGSET s IDMP-DURATION 1000
        XTRIM s MAXLEN 1
        XRANGE s - +
        XINFO STREAM s
    """
    words = {"PRODUCER": "pq", "NAME": "xyz", "NUMBER": "123"}
    for _ in range(300):
        line = rng.choice(lines.strip().splitlines()).split()
        request = tuple([rng.choice(words.get(word, [word])).encode() for word in line])
        stamp_ms += 1
        replies = server.call(*request), as_read(execute(machine, request, stamp_ms), RESP2)
        expected, actual = map(with_ids_numbered, replies, known)
        assert agree(request[0], expected, actual), (request, expected, actual)
    server.close()
