"""Random keys of every type for a real server, and a description of all keys for comparisons.

The sizes lie on both sides of each threshold at which Redis changes its encoding, or at which Leto
starts a new chunk, page or command.
"""

import random

from leto.kv.rdb.packed import STRINGS_PER_CHUNK
from leto.kv.rdb.values import CHUNK_BYTES, CHUNK_ELEMENTS
from leto.resp import ErrorReply
from leto.server.addresses import Address
from leto_adapters.cluster_client.connection import Client, Credentials, fetch_info, make_request
from leto_adapters.cluster_client.info import parse_key_counts
from leto_adapters.importing.dumps import STRING_BYTES

IN_2100_MS = 4_102_444_800_000
DELETED_LIBRARY = "#!lua name=deleted\nredis.register_function('two', function() return 2 end)"
DATABASES = (0, 0, 0, 1, 15)


def around(*thresholds):
    return sorted({threshold + offset for threshold in thresholds for offset in (-1, 0, 1)})


# Redis: stream nodes, listpacks and intsets. Leto: chunks of one, two or three strings per element.
ELEMENT_COUNTS = around(
    *(2, 100, 128, 512, 2 * CHUNK_ELEMENTS),
    *[size // strings for size in (CHUNK_ELEMENTS, STRINGS_PER_CHUNK) for strings in (1, 2, 3)],
)
# Compression, embedded strings, listpack values and lengths, list nodes, and RDB lengths.
STRING_SIZES = around(1, 20, 44, 64, 127, 254, 4_096, 8_192, (1 << 14) - 5, 1 << 14)
INTEGERS = around(
    *[sign << bits for sign in (1, -1) for bits in (0, 7, 12, 15, 23, 31, 63)],
)
SCORES = ["0", "1", "-1", "0.1", "1e300", "5e-324", "inf", "-inf", "9007199254740993"]
TYPES = ["string", "list", "set", "hash", "expiring-hash", "zset", "stream", "hyperloglog"]

# Writes to a key of each type. A server rejects those that it does not have.
WRITES = {
    "string": """
        APPEND KEY VALUE; SETRANGE KEY 3 VALUE; SETBIT KEY 77 1; SET KEY 1.5 KEEPTTL
        INCRBYFLOAT KEY 0.1; GETSET KEY 7; INCR KEY; GETEX KEY EX 90000; SETEX KEY 90000 VALUE
        GETDEL KEY; MSET KEY VALUE OTHER VALUE; MSETNX OTHER 1; BITOP NOT OTHER KEY
        MSETEX 2 KEY VALUE OTHER VALUE EX 90000; BITFIELD KEY INCRBY u8 3 200; INCREX OTHER EX 90000
        SET KEY VALUE IFNE other; DELEX KEY IFNE other; DELIFEQ KEY 7; SET KEY VALUE GET
    """,
    "list": """
        LPUSH KEY VALUE; RPOP KEY 3; LSET KEY 0 VALUE; LTRIM KEY 1 -2; LREM KEY 0 VALUE
        BLMOVE KEY OTHER LEFT RIGHT 0.001; LMPOP 1 KEY LEFT COUNT 2; SORT KEY ALPHA STORE OTHER
    """,
    "set": "SADD KEY VALUE; SPOP KEY; SPOP KEY 50; SUNIONSTORE OTHER KEY; SMOVE KEY OTHER 1",
    "hash": """
        HSET KEY 1 VALUE; HDEL KEY 2; HINCRBYFLOAT KEY sum 0.1; HINCRBY KEY count 2
        HEXPIRE KEY 90000 FIELDS 2 sum 1; HPEXPIRE KEY 90000000 GT FIELDS 2 1 3
        HPERSIST KEY FIELDS 1 1; HEXPIRE KEY 0 FIELDS 1 4; HGETDEL KEY FIELDS 1 5
        HGETEX KEY EX 90000 FIELDS 2 1 none; HGETEX KEY PERSIST FIELDS 1 1
        HSETEX KEY FNX EX 90000 FIELDS 1 new VALUE; HSETEX KEY FXX KEEPTTL FIELDS 1 1 VALUE
        HSETEX KEY XX EX 90000 FIELDS 1 6 VALUE; HSETEX OTHER NX FIELDS 1 6 VALUE
    """,
    "zset": """
        ZADD KEY GT 2.5 VALUE; ZINCRBY KEY 0.1 sum; ZPOPMIN KEY 2; BZPOPMAX KEY 0.001
        ZREMRANGEBYRANK KEY 0 1; ZRANGESTORE OTHER KEY 0 5; GEOADD KEY 13.361389 38.115556 place
    """,
    "stream": """
        XADD KEY * f VALUE; XADD KEY MAXLEN ~ 50 * f VALUE; XTRIM KEY MINID 3; XDEL KEY 2-1
        XREADGROUP GROUP readers third COUNT 2 STREAMS KEY >; XACK KEY readers 1-1
        XREADGROUP GROUP readers third COUNT 1 NOACK STREAMS KEY >
        XAUTOCLAIM KEY readers fourth 0 0 COUNT 3; XGROUP DELCONSUMER KEY readers second
        XGROUP CREATE KEY late $; XNACK KEY readers SILENT IDS 1 3-1; XDELEX KEY DELREF IDS 1 4-1
        XACKDEL KEY readers IDS 1 5-1; XADD KEY IDMP till VALUE MAXLEN 0 * f v
    """,
    "hyperloglog": "PFADD KEY VALUE; PFCOUNT KEY",
}
WRITES["expiring-hash"] = WRITES["hash"]
WRITES_TO_ANY_TYPE = "EXPIRE KEY 90000; PERSIST KEY; UNLINK KEY OTHER; COPY KEY KEY:copy DB 1"
# Writes that producers repeat. A server that remembers them adds no entry.
IDEMPOTENT_WRITES = ("IDMP shop 1 * f v", "IDMP shop 2 * f v", "IDMPAUTO web * a 1 bc 23")


def connect(port):
    return Client(Address("127.0.0.1", port), Credentials(), timeout_s=120)


class RandomKeys:
    """A seeded writer of random keys to one server."""

    def __init__(self, client, seed):
        self._client = client
        self._rng = random.Random(seed)
        self._keys = []

    def create(self, keys_per_type):
        """Create keys of each type, with different sizes. None means one key of each size."""
        for type_name in TYPES:
            sizes = STRING_SIZES if type_name == "string" else ELEMENT_COUNTS
            for size in self._rng.sample(sizes, keys_per_type or len(sizes)):
                self.create_key(type_name, size)

    def create_large(self):
        """Create keys of each type whose size in bytes exceeds a chunk or a command."""
        for size_bytes in around(CHUNK_BYTES, STRING_BYTES):
            self.create_key("string", size_bytes)
        for type_name in ("list", "set", "hash", "expiring-hash", "zset"):
            self.create_key(type_name, 150, padding_bytes=CHUNK_BYTES // 100)
        for size_bytes in around((1 << 14) - 6, (1 << 21) - 6):  # the limits of back lengths
            self._send([("XADD", "long values", "*", "f", self._string(size_bytes))])
        self.create_key("stream", 150, padding_bytes=STRING_BYTES // 100)

    def create_key(self, type_name, size, padding_bytes=0):
        rng = self._rng
        database = rng.choice(DATABASES)
        # The hash tag keeps the keys of one command in one slot.
        key = b"{%d}%b:%d:\xff\r\n" % (len(self._keys), type_name.encode(), size)
        self._keys.append((database, key, type_name))
        requests = [("SELECT", database), *self._requests_for(type_name, key, size, padding_bytes)]
        if rng.random() < 0.3:
            requests.append(("PEXPIREAT", key, IN_2100_MS + rng.randrange(1 << 32)))
        self._send(requests)

    def change(self, write_count):
        """Send random writes to the keys that were created."""
        self._send([("FUNCTION", "LOAD", DELETED_LIBRARY), ("FUNCTION", "DELETE", "deleted")])
        for _ in range(write_count):
            database, key, type_name = self._rng.choice(self._keys)
            text = WRITES_TO_ANY_TYPE if self._rng.random() < 0.1 else WRITES[type_name]
            words = self._rng.choice(text.strip().replace("\n", ";").split(";")).encode().split()
            values = {
                b"KEY": key,
                b"KEY:copy": key + b"copy",
                b"OTHER": key + b"other",
                b"VALUE": self._value(),
            }
            self._send([("SELECT", database), [values.get(word, word) for word in words]])

    def _send(self, requests):
        for reply in self._client.execute_pipeline([make_request(*args) for args in requests]):
            assert not isinstance(reply, ErrorReply) or reply.message.startswith(
                ("ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP")
            ), reply

    def _string(self, size_bytes):
        is_compressible = self._rng.random() < 0.5
        return b"x" * size_bytes if is_compressible else self._rng.randbytes(size_bytes)

    def _value(self):
        if self._rng.random() < 0.5:
            return b"%d" % self._rng.choice(INTEGERS)
        return self._string(self._rng.choice(STRING_SIZES))

    def _elements(self, count, padding_bytes):
        """Return distinct elements: all integers, all short strings, or with a few unusual ones."""
        rng = self._rng
        prefix = rng.choice([b"", b"", b"e"]) + rng.randbytes(padding_bytes)
        elements = [prefix + b"%d" % number for number in range(count)]
        if rng.random() < 0.5:
            for _ in range(3):
                value = self._value()
                if value not in elements:
                    elements[rng.randrange(count)] = value
        return elements

    def _requests_for(self, type_name, key, size, padding_bytes):
        rng = self._rng
        if type_name == "string":
            return [("SET", key, self._string(size) if size > 20 else self._value())]
        elements = self._elements(size, padding_bytes)
        match type_name:
            case "list" | "set" | "hyperloglog":
                name = {"list": "RPUSH", "set": "SADD", "hyperloglog": "PFADD"}[type_name]
                return [(name, key, *elements)]
            case "zset":
                scores = [rng.choice([*SCORES, repr(rng.random())]) for _ in elements]
                return [("ZADD", key, *interleave(scores, elements))]
            case "stream":
                return self._stream_requests(key, elements)
        requests = [("HSET", key, *interleave(elements, self._elements(size, 0)))]
        if type_name == "expiring-hash":
            for _ in range(rng.randint(1, 3)):
                fields = rng.sample(elements, rng.choice([1, (size + 1) // 2, size]))
                expires_at_ms = IN_2100_MS + rng.randrange(1 << rng.choice([1, 14, 40]))
                requests.append(("HPEXPIREAT", key, expires_at_ms, "FIELDS", len(fields), *fields))
        return requests

    def _stream_requests(self, key, elements):
        rng = self._rng
        requests = [
            ("XADD", key, f"{number}-1", *rng.choice([("f",), ("f",), ("a", 1, "b")]), element)
            for number, element in enumerate(elements, 1)
        ]
        read = ("XREADGROUP", "GROUP", "readers")
        optional = [
            [("XGROUP", "CREATE", key, "unread", "$")],
            [
                ("XGROUP", "CREATE", key, "readers", 0),
                (*read, "first", "COUNT", rng.choice(ELEMENT_COUNTS), "STREAMS", key, ">"),
                (*read, "second", "COUNT", 5, "STREAMS", key, ">"),
                ("XGROUP", "CREATECONSUMER", key, "readers", "idle"),
            ],
            [("XNACK", key, "readers", "FAIL", "IDS", 2, "1-1", "7-1")],
            [("XDEL", key, "1-1", "6-1", f"{len(elements)}-1")],
            [
                ("XCFGSET", key, "IDMP-DURATION", 80_000, "IDMP-MAXSIZE", rng.choice([2, 500])),
                *[("XADD", key, *write.split()) for write in IDEMPOTENT_WRITES * 2],
            ],
        ]
        for group in optional:
            requests += group if rng.random() < 0.7 else []
        if rng.random() < 0.1:
            requests.append(("XTRIM", key, "MAXLEN", 0))
        return requests


def interleave(firsts, seconds):
    return [item for pair in zip(firsts, seconds, strict=True) for item in pair]


def as_dict(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def describe_keys(client):
    """Return the value and expiry of every key, by database and name.

    This repeats the writes of idempotent producers, to see which of them the server remembers.
    """
    described = {}
    for database in sorted(parse_key_counts(fetch_info(client))):
        client.execute_checked("SELECT", database)
        for key in client.execute_checked("KEYS", "*"):
            expires_at_ms = client.execute_checked("PEXPIRETIME", key)
            described[database, key] = describe_value(client, key), expires_at_ms
    return described


def describe_value(client, key):
    call = client.execute_checked
    match call("TYPE", key).text:
        case "string" if b"hyperloglog" in key:  # the bytes depend on the history
            return call("PFCOUNT", key)
        case "string":
            return call("GET", key)
        case "list":
            return call("LRANGE", key, 0, -1)
        case "set":
            return set(call("SMEMBERS", key))
        case "zset":
            flat = call("ZRANGE", key, 0, -1, "WITHSCORES")
            return flat[::2], list(map(float, flat[1::2]))
        case "hash":
            values = as_dict(call("HGETALL", key))
            times = client.execute("HPEXPIRETIME", key, "FIELDS", len(values), *values)
            times = [-1] * len(values) if isinstance(times, ErrorReply) else times
            return values, dict(zip(values, times, strict=True))
    return describe_stream(client, key)


def describe_stream(client, key):
    info = as_dict(client.execute_checked("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    described = {
        name: info[name]
        for name in (b"entries", b"last-generated-id", b"max-deleted-entry-id", b"entries-added")
    }
    for name in (b"idmp-duration", b"idmp-maxsize"):
        described[name] = info.get(name, 100)
    if described[b"idmp-duration"] != 100:  # otherwise the ids may expire during a test
        described[b"iids-tracked"] = info[b"iids-tracked"]
    if described.get(b"iids-tracked"):
        described[b"retries"] = [
            client.execute_checked("XADD", key, *write.split()) for write in IDEMPOTENT_WRITES
        ]
    for group in map(as_dict, info[b"groups"]):
        described[b"group " + group[b"name"]] = {
            "last id": group[b"last-delivered-id"],
            "entries read": group[b"entries-read"],
            "pending": [(id_, consumer, count) for id_, consumer, _, count in group[b"pending"]],
            "released": group.get(b"nacked-count", 0),
            "consumers": {as_dict(consumer)[b"name"] for consumer in group[b"consumers"]},
        }
    return described
