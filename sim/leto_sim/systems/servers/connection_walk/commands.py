"""The requests of the connection walk, as templates by topic.

In a template, `a|b` is a choice, `_` stands for nothing, and a comma separates two arguments of one
choice. `$v` is a unique value, `$n` a growing number, `$l` a list's key, `$k` any key but the
stream's, `$d` a database, and `$c` a channel.
"""

from collections.abc import Mapping, Sequence
from itertools import count
from random import Random
from typing import Final

from leto.resp import Request

STREAM: Final = b"x"
KEYS: Final = (b"l1", b"l2", b"s", b"z", STREAM)
DB_INDEXES: Final = (0, 1)
CHANNELS: Final = (b"news", b"nap", b"other")
PASSWORD: Final = b"password"
SCRIPT: Final = b"return redis.call(unpack(ARGV))"
SHORT_TIME_MS: Final = 30
"""The lifetime of a key that expires, and the timeout of a blocking command that times out."""
LONG_TIMEOUT_MS: Final = 1_200
"""The timeout of a blocking command during which other clients go on.

They write only in its first half. The slowest pipeline must end within the rest, because the model
cannot predict a race between a push and the timeout.
"""

READS: Final = (
    *("GET s", "GET s", "MGET s $k", "LRANGE $l 0 -1", "LLEN $l", "EXISTS $k $k", "TYPE $k"),
    *("ZRANGE z 0 -1 WITHSCORES", "XLEN x", "PEXPIRETIME $k", "GET $k"),
)
PUSHES: Final = (
    *("RPUSH|LPUSH $l $v _|$v|$v,$v", "RPUSH $l $v", "ZADD z $n $v _|0,$v", "XADD x $n f $v"),
    *("LMOVE $l $l LEFT RIGHT", "RENAME $l $l", "COPY $l|z $l DB $d REPLACE", "MOVE $l|z $d"),
)
WRITES: Final = (
    *PUSHES,
    *("SET s $v _|GET|NX|KEEPTTL", "APPEND s $v", "MSET s $v $k $v", "GETDEL s", "INCR s"),
    *("DEL|UNLINK $k $k|x", "LPOP $l _|2", "ZPOPMIN z", "SORT $l ALPHA STORE $l"),
    *("PEXPIREAT $k 1|9000000000000", "PERSIST $k", "XGROUP CREATE x g 0 MKSTREAM"),
)
# Two clients that use one of these each cannot affect each other's replies.
ON_STRING: Final = ("SET s $v", "APPEND s $v", "GET s", "DEL s")
ON_SORTED_SET: Final = ("ZADD z $n $v", "ZPOPMIN z", "ZCARD z")
GLOBAL_WRITES: Final = ("FLUSHDB|FLUSHALL _|ASYNC", "SWAPDB 0 1")
EXPIRY: Final = (f"PEXPIRE $k {SHORT_TIME_MS}", f"SET s $v PX {SHORT_TIME_MS}")
BLOCKING: Final = (
    *("BLPOP|BRPOP $l $t", "BLPOP $l $t", "BLPOP $l $l $t", "BLMOVE $l $l LEFT|RIGHT LEFT $t"),
    *("BRPOPLPUSH $l $l $t", "BLMPOP $t 1 $l LEFT COUNT 1|2", "BZPOPMIN|BZPOPMAX z $t"),
    *("BZMPOP $t 1 z MIN COUNT 1|2", "XREAD BLOCK $ms STREAMS x $|0|999999"),
    "XREADGROUP GROUP g me|you COUNT 1|2 BLOCK $ms STREAMS x >",
)
UNDOABLE_POPS: Final = ("BLPOP|BRPOP $l 0", "BLMPOP 0 1 $l LEFT|RIGHT COUNT 2", "BZPOPMIN z 0")
BLOCKING_FOR_LONG: Final = tuple(
    template.replace("$t", str(LONG_TIMEOUT_MS / 1000)).replace("$ms", str(LONG_TIMEOUT_MS))
    for template in BLOCKING
)
PUBLICATIONS: Final = ("PUBLISH|PUBLISH|SPUBLISH $c $v",)
SUBSCRIPTIONS: Final = (
    *("SUBSCRIBE|SUBSCRIBE|SSUBSCRIBE $c _|$c", "UNSUBSCRIBE|SUNSUBSCRIBE _|$c|$c,$c"),
    *("PSUBSCRIBE n*|*|?ews|__key*@0__:* _|n*", "PUNSUBSCRIBE _|n*|*"),
)
SUBSCRIPTION_QUERIES: Final = ("PUBSUB NUMSUB|SHARDNUMSUB $c $c", "PUBSUB NUMPAT|CHANNELS")
TRANSACTIONS: Final = ("MULTI", "EXEC", "DISCARD", "UNWATCH", *["WATCH $k _|$k"] * 4)
TRACKING: Final = (
    "CLIENT TRACKING ON _|_|OPTIN|OPTOUT|BCAST|BCAST,PREFIX,l|BCAST,PREFIX,s,PREFIX,z _|_|NOLOOP",
    "CLIENT TRACKING ON OPTIN|OPTOUT",
    "CLIENT TRACKING ON|ON|OFF",
)
MODES: Final = (
    *("SELECT $d", "SELECT $d|99", "HELLO 2|3|3|4", "CLIENT SETNAME $v", "CLIENT GETNAME"),
    *("RESET", "PING _|$v", "ECHO $v"),
)
REPLY_MODES: Final = ("CLIENT REPLY ON|ON|OFF|SKIP|SKIP",)
LOGINS: Final = (
    *("AUTH guest password", "AUTH guest|default password|wrong", "ACL WHOAMI"),
    "HELLO 2|3 AUTH guest|default password|wrong",
)
MISTAKES: Final = ("NOSUCH _|$v", "GET", "LPUSH $l", "SET s $v NOSUCH", "BLPOP $l -1")


class TemplateGenerator:
    """A source of random requests over the few keys, databases and channels of one seed."""

    def __init__(self, rng: Random) -> None:
        lists = rng.choice((KEYS[:1], KEYS[:2], KEYS[:2]))
        self._candidates: Mapping[bytes, Sequence[bytes]] = {
            b"$l": lists,
            b"$k": rng.choice((lists, (*lists, b"s"), KEYS[:-1])),
            b"$d": [b"%d" % db_index for db_index in DB_INDEXES],
            b"$c": CHANNELS[: rng.randint(1, len(CHANNELS))],
            b"$t": (b"0", b"0", b"0", b"1000", b"%g" % (SHORT_TIME_MS / 1000)),
            b"$ms": (b"0", b"0", b"%d" % SHORT_TIME_MS),
        }
        self._value_suffix = rng.choice((b"", b"", b"\r\n$-1\r\n\0", b"." * 120))
        self._numbers = count(1)

    def draw(self, rng: Random, templates: Sequence[str]) -> Request:
        """Return a request for one of the templates."""
        choices = [rng.choice(word.split(b"|")) for word in rng.choice(templates).encode().split()]
        return tuple(
            self._fill_in(rng, arg)
            for choice in choices
            for arg in choice.split(b",")
            if arg != b"_"
        )

    def _fill_in(self, rng: Random, arg: bytes) -> bytes:
        """Return a value for `arg` if it is a placeholder, and otherwise `arg` itself."""
        if arg == b"$v":
            return b"v%d%b" % (next(self._numbers), self._value_suffix)
        if arg == b"$n":
            return b"%d" % next(self._numbers)
        return rng.choice(self._candidates.get(arg, (arg,)))


def draw_arbitrary(rng: Random, names: Sequence[bytes]) -> Request:
    """Return a request for any of these commands, with arguments that seldom make sense."""
    name = rng.choice(names)
    candidates = (name, name, rng.choice(names), rng.choice(KEYS), b"", b"0", b"1", b"-1")
    return (*name.split(b"|"), *rng.choices(candidates, k=rng.randrange(5)))


def in_script(request: Request, *, is_read_only: bool) -> Request:
    """Return a request that executes `request` in a script, which declares the keys in it."""
    keys = [arg for arg in dict.fromkeys(request) if arg in KEYS]
    return (b"EVAL_RO" if is_read_only else b"EVAL", SCRIPT, b"%d" % len(keys), *keys, *request)


def without_script(request: Request) -> Request:
    """Return the command inside a request from `in_script`, or any other request unchanged."""
    return request[3 + int(request[2]) :] if request[0].startswith(b"EVAL") else request
