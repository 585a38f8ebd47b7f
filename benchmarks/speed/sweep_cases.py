"""The cases of `benchmarks.speed.sweep`: commands of all types and sizes, and common patterns."""

from collections.abc import Callable, Sequence
from typing import Final

import attrs

Command = str | tuple[str, ...]  # words with spaces between them, or arguments that contain spaces
Operation = Callable[[int], Command | list[Command]]


@attrs.frozen
class Case:
    """Clients that each send an operation, and wait for its replies before they send the next."""

    operation: Command | list[Command] | Operation  # a function gets the operation's number
    setup: Sequence[Command] = ()  # creates the data
    clients: int = 20
    greeting: Sequence[Command] = ()  # what each client sends before the measurement
    is_at_follower: bool = False
    reconnects: bool = False  # each operation has a new connection, and is not pipelined
    subscriptions: Sequence[Command] = ()  # each has a further connection
    receivers: int = 0  # this many of the first subscriptions get a message from each operation

    def commands(self, number: int) -> list[Command]:
        """Return the commands of the operation with this number."""
        commands = self.operation(number) if callable(self.operation) else self.operation
        return commands if isinstance(commands, list) else [commands]


def _each(template: str, count: int) -> list[Command]:
    """Fill in a template `count` times, with an index `i`, a fraction `f` and a timestamp `t`."""
    return [
        template.format(i=i, f=i * 1.37 + 0.001, t=1_700_000_000 + i * 0.123457)
        for i in range(count)
    ]


def _many(template: str, count: int) -> str:
    return " ".join(map(str, _each(template, count)))


def _strings(count: int, size_bytes: int = 100) -> list[Command]:
    return _each("SET key:{i} " + "v" * size_bytes, count)


def _collections(command: str, template: str, count: int, keys: int = 1) -> list[Command]:
    """Fill the keys `c:0`, `c:1` and so on with `count` elements each."""
    return _each(f"{command} c:{{i}} {_many(template, count)}", keys)


def _hashes(count: int, keys: int = 1) -> list[Command]:
    return _collections("HSET", "field:{i} value-of-field-{i}", count, keys)


def _list(count: int) -> list[Command]:
    return _collections("RPUSH", "element-number-{i}", count)


def _sets(count: int, keys: int = 1) -> list[Command]:
    return _collections("SADD", "member:{i}", count, keys)


def _scores(count: int, score: str = "{i}", keys: int = 1) -> list[Command]:
    return _collections("ZADD", score + " member:{i}", count, keys)


def _stream(count: int, *further: Command) -> list[Command]:
    entries = [f"XADD s {i + 1}-0 type click user {i} page /a/b/c" for i in range(count)]
    return ["XGROUP CREATE s g 0 MKSTREAM", *entries, *further]


def _places(count: int) -> list[Command]:
    return [f"GEOADD g {13 + i % 100 / 500} {52 + i // 100 / 500} p{i}" for i in range(count)]


_VALUE: Final = "v" * 100
_USER: Final = "ACL SETUSER app on >secret ~key:* ~c:* &* +@all -@dangerous"
_LOGIN: Final = ("AUTH app secret",)
_UNLOCK: Final = (
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"
)
_EDIT_JSON: Final = (
    "local t=cjson.decode(ARGV[1]) t.n=t.n+1 redis.call('set',KEYS[1],cjson.encode(t)) return t.n"
)
_DOCUMENT: Final = (
    '{"n":1,"name":"a name","tags":["a","b","c"],"user":{"id":17,"mail":"a@b.example"}}'
)

# With its default settings, ioredis sends INFO on each new connection, so after each failover.
RUSH: Final = "INFO from 2,000 clients at once"
RUSH_CASE: Final = Case("INFO", clients=2000)

DATABASES: Final = "pipeline in database 1 / database 0"
DATABASE_CASES: Final = [
    Case(
        _each("GET key:{i}", 200),
        [*_strings(200), "SELECT 1", *_strings(200)],
        greeting=[f"SELECT {index}"],
    )
    for index in (1, 0)
]

CASES: Final[dict[str, Case]] = {
    "GET": Case(lambda n: f"GET key:{n % 1000}", _strings(1000)),
    "SET": Case(lambda n: f"SET key:{n} {_VALUE}"),
    "PING": Case("PING"),
    "SET EX": Case(lambda n: f"SET key:{n} {_VALUE} EX 300"),
    "SETEX": Case(lambda n: f"SETEX key:{n} 300 {_VALUE}"),
    "SET NX PX, then unlock script": Case(
        lambda n: [f"SET l:{n} t NX PX 9000", ("EVAL", _UNLOCK, "1", f"l:{n}", "t")]
    ),
    "GET 10 kB": Case(lambda n: f"GET key:{n % 50}", _strings(50, 10_000)),
    "GET 500 kB": Case(lambda n: f"GET key:{n % 4}", _strings(4, 500_000), clients=4),
    "SET 10 kB": Case(lambda n: ("SET", f"key:{n % 50}", "v" * 10_000)),
    "SET 500 kB": Case(lambda n: ("SET", f"key:{n % 4}", "v" * 500_000), clients=4),
    "MGET 10": Case("MGET " + _many("key:{i}", 10), _strings(10)),
    "MGET 100": Case("MGET " + _many("key:{i}", 100), _strings(100)),
    "MGET 1000": Case("MGET " + _many("key:{i}", 1000), _strings(1000), clients=4),
    "MSET 10": Case("MSET " + _many("key:{i} " + _VALUE, 10)),
    "MSET 500": Case("MSET " + _many("key:{i} " + _VALUE, 500), clients=4),
    "DEL 100 (absent)": Case("DEL " + _many("key:{i}", 100)),
    "INCRBYFLOAT": Case(lambda n: f"INCRBYFLOAT f:{n % 100} 0.25"),
    "EXPIRE": Case(lambda n: f"EXPIRE key:{n % 1000} 600", _strings(1000)),
    "SETBIT": Case(lambda n: f"SETBIT b {n * 7919 % 1_000_000} 1"),
    "BITCOUNT 125 kB": Case("BITCOUNT b", ["SETBIT b 999999 1"]),
    "PFADD, sparse": Case(lambda n: f"PFADD h:{n % 50} user:{n}"),
    "PFADD, dense": Case(lambda n: f"PFADD c:0 user:{n}", _collections("PFADD", "u{i}", 5000)),
    "PFADD and PFCOUNT, dense": Case(
        lambda n: [f"PFADD c:0 user:{n}", "PFCOUNT c:0"], _collections("PFADD", "u{i}", 5000)
    ),
    "HSET 10 fields": Case(lambda n: f"HSET h:{n} " + _many("field:{i} value-of-field-{i}", 10)),
    "HSET 500 fields": Case(
        lambda n: f"HSET h:{n % 20} " + _many("field:{i} value-of-field-{i}", 500), clients=4
    ),
    "HGETALL 20": Case("HGETALL c:0", _hashes(20)),
    "HGETALL 1000": Case("HGETALL c:0", _hashes(1000), clients=4),
    "HMGET 5 of 20": Case("HMGET c:0 " + _many("field:{i}", 5), _hashes(20)),
    "HMGET 100 of 1000": Case("HMGET c:0 " + _many("field:{i}", 100), _hashes(1000)),
    "HINCRBY": Case(lambda n: f"HINCRBY c:0 n:{n % 10} 1", _hashes(10)),
    "HSCAN 100 of 5000": Case("HSCAN c:0 0 COUNT 100", _hashes(5000)),
    "LPUSH and LTRIM 100": Case(lambda n: [f"LPUSH c:0 e{n}", "LTRIM c:0 0 99"], _list(100)),
    "LPUSH and LTRIM 5000": Case(lambda n: [f"LPUSH c:0 e{n}", "LTRIM c:0 0 4999"], _list(5000)),
    "LRANGE 10": Case("LRANGE c:0 0 9", _list(1000)),
    "LRANGE 1000": Case("LRANGE c:0 0 -1", _list(1000), clients=4),
    "RPUSH and LREM in 1000": Case(lambda n: [f"RPUSH c:0 x{n}", f"LREM c:0 1 x{n}"], _list(1000)),
    "LMOVE": Case("LMOVE c:0 c:0 LEFT RIGHT", _list(1000)),
    "SADD 100": Case(lambda n: f"SADD s:{n % 50} " + _many(f"m{n}:{{i}}", 100)),
    "SISMEMBER": Case(lambda n: f"SISMEMBER c:0 member:{n}", _sets(5000)),
    "SMEMBERS 1000": Case("SMEMBERS c:0", _sets(1000), clients=4),
    "SINTER 20": Case("SINTER c:0 c:1", _sets(20, 2)),
    "SINTER 1000": Case("SINTER c:0 c:1", _sets(1000, 2), clients=4),
    "SRANDMEMBER 10 of 5000": Case("SRANDMEMBER c:0 10", _sets(5000)),
    "SADD and SPOP in 5000": Case(lambda n: [f"SADD c:0 x{n}", "SPOP c:0"], _sets(5000)),
    "SSCAN 100 of 5000": Case("SSCAN c:0 0 COUNT 100", _sets(5000)),
    "ZADD 100": Case(lambda n: f"ZADD z:{n % 20} " + _many(f"{{f}} m{n}:{{i}}", 100)),
    "ZINCRBY in 5000": Case(lambda n: f"ZINCRBY c:0 1.5 member:{n % 5000}", _scores(5000)),
    "ZREVRANK in 5000": Case(lambda n: f"ZREVRANK c:0 member:{n * 37 % 5000}", _scores(5000)),
    "ZREVRANGE 10, scores": Case("ZREVRANGE c:0 0 9 WITHSCORES", _scores(5000)),
    "ZRANGE 100, timestamps": Case("ZRANGE c:0 0 99 WITHSCORES", _scores(5000, "{t}")),
    "ZRANGE 1000": Case("ZRANGE c:0 0 999", _scores(5000), clients=4),
    "ZRANGEBYSCORE LIMIT 10": Case("ZRANGEBYSCORE c:0 -inf 3000 LIMIT 0 10", _scores(5000)),
    "ZADD and ZPOPMIN": Case(lambda n: [f"ZADD c:0 {n}.5 x{n}", "ZPOPMIN c:0"], _scores(5000)),
    "ZUNIONSTORE 2 x 500": Case("ZUNIONSTORE u 2 c:0 c:1", _scores(500, keys=2), clients=4),
    "sliding window in MULTI": Case(
        lambda n: [
            "MULTI",
            f"ZREMRANGEBYSCORE w:{n % 20} 0 {n - 1000}.5",
            f"ZADD w:{n % 20} {n}.25 r{n}",
            f"ZCARD w:{n % 20}",
            f"EXPIRE w:{n % 20} 60",
            "EXEC",
        ]
    ),
    "GEOSEARCH 10 of 2000": Case(
        "GEOSEARCH g FROMLONLAT 13.1 52.02 BYRADIUS 1 km ASC COUNT 10", _places(2000), clients=4
    ),
    "XADD MAXLEN ~": Case(
        lambda n: f"XADD s MAXLEN ~ 1000 * type click user {n} page /a/b/c", _stream(1000)
    ),
    "XRANGE 100": Case("XRANGE s - + COUNT 100", _stream(1000)),
    "XREAD 10": Case("XREAD COUNT 10 STREAMS s 500-0", _stream(1000)),
    "XADD, XREADGROUP, XACK": Case(
        lambda n: [
            f"XADD s * n {n}",
            "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
            f"XACK s g {n + 1}-0",
        ],
        _stream(3000),
    ),
    "XREADGROUP, 100 pending": Case(
        "XREADGROUP GROUP g c COUNT 100 STREAMS s 0",
        _stream(100, "XREADGROUP GROUP g c STREAMS s >"),
        clients=4,
    ),
    "XAUTOCLAIM, none of 1000 idle": Case(
        "XAUTOCLAIM s g d 600000 0 COUNT 10", _stream(1000, "XREADGROUP GROUP g c STREAMS s >")
    ),
    "XPENDING 10": Case("XPENDING s g - + 10", _stream(1000, "XREADGROUP GROUP g c STREAMS s >")),
    "SCAN": Case("SCAN 0", _strings(5000, 10)),
    "SCAN MATCH COUNT 1000": Case("SCAN 0 MATCH key:12* COUNT 1000", _strings(5000, 10), clients=4),
    "KEYS among 5000": Case("KEYS key:12*", _strings(5000, 10), clients=4),
    "MULTI, 100 SET": Case(
        lambda n: ["MULTI", *(f"SET key:{i} {n}" for i in range(100)), "EXEC"], clients=4
    ),
    "MULTI, 20 HGETALL": Case(
        ["MULTI", *(f"HGETALL c:{i}" for i in range(20)), "EXEC"], _hashes(5, 20), clients=4
    ),
    "WATCH, GET, MULTI, SET": Case(
        lambda n: [f"WATCH k:{n}", f"GET k:{n}", "MULTI", f"SET k:{n} 1", "EXEC"]
    ),
    "pipeline, 50 HSET and EXPIRE": Case(
        lambda n: [c for i in range(50) for c in (f"HSET h:{i} a {n} b 2", f"EXPIRE h:{i} 60")],
        clients=4,
    ),
    "pipeline, 50 GET and TTL": Case(
        [c for i in range(50) for c in (f"GET key:{i}", f"TTL key:{i}")], _strings(50), clients=4
    ),
    "script with cjson": Case(lambda n: ("EVAL", _EDIT_JSON, "1", f"d:{n}", _DOCUMENT)),
    "PUBLISH to 1": Case(f"PUBLISH news {_VALUE}", subscriptions=["SUBSCRIBE news"], receivers=1),
    "PUBLISH to 100": Case(
        f"PUBLISH news {_VALUE}", subscriptions=["SUBSCRIBE news"] * 100, receivers=100, clients=4
    ),
    "PUBLISH, 100 patterns": Case(
        f"PUBLISH room0:a {_VALUE}",
        subscriptions=[f"PSUBSCRIBE room{i}:*" for i in range(100)],
        receivers=1,
    ),
    "LPUSH, BRPOP of a waiting job": Case([f"LPUSH q {_VALUE}", "BRPOP q 1"]),
    "BRPOP from a backlog": Case("BRPOP q2 c:0 1", _list(12_000)),
    "GET, restricted user": Case(
        lambda n: f"GET key:{n % 1000}", [_USER, *_strings(1000)], greeting=_LOGIN
    ),
    "MGET 100, restricted user": Case(
        "MGET " + _many("key:{i}", 100), [_USER, *_strings(100)], greeting=_LOGIN
    ),
    "100 GET, restricted user": Case(
        _each("GET key:{i}", 100), [_USER, *_strings(100)], greeting=_LOGIN, clients=4
    ),
    "100 GET": Case(_each("GET key:{i}", 100), _strings(100), clients=4),
    "100 GET, database 1": Case(
        _each("GET key:{i}", 100), ["SELECT 1", *_strings(100)], greeting=["SELECT 1"], clients=4
    ),
    "GET, database 1": Case(
        lambda n: f"GET key:{n % 1000}", ["SELECT 1", *_strings(1000)], greeting=["SELECT 1"]
    ),
    "SET at a follower": Case(lambda n: f"SET key:{n} {_VALUE}", is_at_follower=True),
    "GET at a follower": Case(lambda n: f"GET key:{n % 1000}", _strings(1000), is_at_follower=True),
    "connect, PING": Case("PING", clients=10, reconnects=True),
    "connect, AUTH, SETNAME, GET": Case(
        [*_LOGIN, "CLIENT SETNAME web", "GET key:1"], [_USER], clients=10, reconnects=True
    ),
    "INFO": Case("INFO", clients=1),
}
