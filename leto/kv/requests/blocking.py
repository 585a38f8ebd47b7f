"""Commands that wait for what they take: BLPOP and its like.

Responsible for what they mean without the waiting: each is another command with a timeout.
The log holds that other command, once there is something to take; who waits, and how long, is
the business of the node that the client is connected to (`leto.server.keys.blocked_clients`).
"""

from collections.abc import Mapping
from contextlib import suppress
from math import ceil, isinf
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.generic.dumps import dump
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types import lists
from leto.kv.types.sorted_sets import commands as sorted_sets
from leto.kv.types.streams.value import Stream
from leto.kv.types.streams.xread import XreadOptions, resolve_last_ids
from leto.resp import Double, ErrorReply, Reply, Request, Simple, parse_integer
from leto.resp.doubles import format_double, parse_double
from leto.steps import Incremental

command = CommandGroup("list")
sorted_set_command = CommandGroup("sorted-set")

_LIST: Final = lists.List.type_name
_SORTED_SET: Final = sorted_sets.SortedSet.type_name
_SECOND_MS: Final = 1000
_TIMEOUT_MS_MAX: Final = 2**63

_POPS: Final[Mapping[bytes, tuple[bytes, Simple, bytes]]] = {
    b"BLPOP": (b"LMPOP", _LIST, b"LEFT"),
    b"BRPOP": (b"LMPOP", _LIST, b"RIGHT"),
    b"BZPOPMIN": (b"ZMPOP", _SORTED_SET, b"MIN"),
    b"BZPOPMAX": (b"ZMPOP", _SORTED_SET, b"MAX"),
}
_FUNCTIONS: Final = {
    b"LMOVE": lists.lmove,
    b"LMPOP": lists.lmpop,
    b"RPOPLPUSH": lists.rpoplpush,
    b"ZMPOP": sorted_sets.zmpop,
}
_UNDO_FUNCTIONS: Final = {b"LPUSH": lists.lpush, b"RPUSH": lists.rpush, b"ZADD": sorted_sets.zadd}


@attrs.frozen(kw_only=True)
class BlockingCommand:
    """A blocking command, taken apart."""

    keys: Request  # it takes from the first that has something
    type_name: Simple  # of what it takes from
    name: bytes  # of the command that does not wait
    args: Request  # of that command, behind the keys
    pops_one: bool = False  # and so is answered without an array around it
    is_stream_read: bool = False  # from streams, where all who wait find the same
    group: bytes | None = None  # of a stream, if its entries are shared out

    @property
    def is_read_only(self) -> bool:
        """Whether an attempt changes nothing, so that it can be repeated."""
        return self.is_stream_read and self.group is None

    def nonblocking_request(self, keys: Request) -> Request:
        """The command that takes from these keys, or finds nothing."""
        if self.is_stream_read:
            return self.name, *self.args
        counted = (b"%d" % len(keys),) if self.name.endswith(b"MPOP") else ()
        return self.name, *counted, *keys, *self.args

    def to_client_reply(self, found: Reply) -> Reply:
        """What the client is told of what the attempt has answered."""
        if not self.pops_one or not isinstance(found, tuple):
            return found
        key, taken = found
        assert isinstance(taken, tuple), "a key, and what was taken"
        return (key, *taken[0]) if isinstance(taken[0], tuple) else (key, *taken)

    def undo_request(self, found: Reply) -> Request | None:
        """The command that gives back what was taken; None if it is in another list."""
        match found:
            case (bytes(key), tuple(taken)) if self.name == b"LMPOP":
                push = b"LPUSH" if self.args[0].upper() == b"LEFT" else b"RPUSH"
                return push, key, *[one for one in reversed(taken) if isinstance(one, bytes)]
            case (bytes(key), tuple(taken)):
                words: list[bytes] = []
                for one in taken:
                    match one:
                        case (bytes(member), Double(number=score)):
                            words += (format_double(score), member)
                return b"ZADD", key, b"NX", *words
            case _:
                return None


def undo_with_expiry(undo: Request, due_ms: int, command_level: int) -> Request:
    """Rewrite `undo_request` for a key that was deleted with its last element, so that the key keeps its expiry.

    If the key is there again this changes nothing, and its answer is `BUSY_KEY`.
    """
    name, key, *_ = undo
    apart = Keyspace()
    apart.command_level = command_level
    _UNDO_FUNCTIONS[name](apart, undo, 0)
    value = dump(apart, (b"DUMP", key), 0)
    assert isinstance(value, bytes), "something was taken"
    return b"RESTORE", key, b"%d" % due_ms, value, b"ABSTTL"


def may_block(arguments: Request) -> bool:
    """Whether a blocking command may wait: those on streams do only if BLOCK says so."""
    if not arguments[0].upper().startswith(b"XREAD"):
        return True
    reading = XreadOptions()
    with suppress(CommandError):
        reading.read(arguments, is_group=arguments[0].upper() == b"XREADGROUP")
    return reading.block_ms is not None and bool(reading.streams)


def parse_blocking(keyspace: Keyspace, arguments: Request) -> tuple[BlockingCommand, int]:
    """Read a blocking command and its timeout in milliseconds (0: it waits for ever).

    Raises:
        CommandError: it could never take anything.
    """
    if arguments[0].upper().startswith(b"XREAD"):
        return _parse_blocking_xread(resolve_last_ids(keyspace, arguments))
    blocking = _parse_blocking_pop(arguments)
    # What is wrong whatever the keys hold is found where they hold nothing.
    mistake = _FUNCTIONS[blocking.name](Keyspace(), blocking.nonblocking_request(blocking.keys), 0)
    if isinstance(mistake, ErrorReply):
        raise CommandError(mistake)
    return blocking, _parse_timeout_ms(arguments[1 if _has_timeout_first(arguments) else -1])


@command(
    "BLPOP key ... timeout",
    "write noscript blocking; access delete; 2.0.0",
    "Remove and return a first element, or wait for one",
)
@command(
    "BRPOP key ... timeout",
    "write noscript blocking; access delete; 2.0.0",
    "Remove and return a last element, or wait for one",
)
@command(
    "BLMOVE source destination (LEFT | RIGHT) (LEFT | RIGHT) timeout",
    "write denyoom noscript blocking; access delete, insert; 6.2.0",
    "Move an element from one list to another, or wait for one",
)
@command(
    "BRPOPLPUSH source destination timeout",
    "write denyoom noscript blocking; access delete, insert; 2.2.0",
    "Move a last element to the front of another list, or wait for one",
)
@command(
    "BLMPOP timeout numkeys key ... (LEFT | RIGHT) [COUNT count]",
    "write blocking; access delete; 7.0.0",
    "Remove and return elements of the first list that has any, or wait",
)
@sorted_set_command(
    "BZPOPMIN key ... timeout",
    "write noscript blocking fast; access delete; 5.0.0",
    "Remove and return a member with the lowest score, or wait for one",
)
@sorted_set_command(
    "BZPOPMAX key ... timeout",
    "write noscript blocking fast; access delete; 5.0.0",
    "Remove and return a member with the highest score, or wait for one",
)
@sorted_set_command(
    "BZMPOP timeout numkeys key ... (MIN | MAX) [COUNT count]",
    "write blocking; access delete; 7.0.0",
    "Remove and return members of the first sorted set that has any, or wait",
)
def pop_without_blocking(
    keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    blocking, _ = parse_blocking(keyspace, arguments)
    attempt = blocking.nonblocking_request(blocking.keys)
    found = _FUNCTIONS[blocking.name](keyspace, attempt, stamp_ms)
    if isinstance(found, Incremental):  # of one that takes as many as its client wants
        return found
    return blocking.to_client_reply(found)


def _parse_blocking_xread(arguments: Request) -> tuple[BlockingCommand, int]:
    reading, name = XreadOptions(), arguments[0].upper()
    reading.read(arguments, is_group=name == b"XREADGROUP")
    blocking = BlockingCommand(
        keys=tuple([key for key, _ in reading.streams]),
        type_name=Stream.type_name,
        name=name,
        group=reading.group,
        args=arguments[1:],
        is_stream_read=True,
    )
    return blocking, reading.block_ms or 0


def _has_timeout_first(arguments: Request) -> bool:
    return arguments[0].upper().endswith(b"MPOP")


def _parse_blocking_pop(arguments: Request) -> BlockingCommand:
    name = arguments[0].upper()
    if _has_timeout_first(arguments):  # BLMPOP and BZMPOP
        count = parse_integer(arguments[2]) or 0
        return BlockingCommand(
            keys=arguments[3 : 3 + max(count, 0)],
            type_name=_LIST if name == b"BLMPOP" else _SORTED_SET,
            name=name[1:],
            args=arguments[3 + max(count, 0) :],
        )
    if name in _POPS:
        pop, type_name, end = _POPS[name]
        keys = arguments[1:-1]
        return BlockingCommand(keys=keys, type_name=type_name, name=pop, args=(end,), pops_one=True)
    # BLMOVE and BRPOPLPUSH
    return BlockingCommand(
        keys=arguments[1:2], type_name=_LIST, name=name[1:], args=arguments[2:-1]
    )


def _parse_timeout_ms(text: bytes) -> int:
    seconds = required(parse_double(text), errors.TIMEOUT_NOT_A_FLOAT)
    if seconds < 0:
        raise CommandError(errors.TIMEOUT_NEGATIVE)
    if isinf(seconds) or seconds * _SECOND_MS >= _TIMEOUT_MS_MAX:
        raise CommandError(errors.TIMEOUT_TOO_LONG)
    return ceil(seconds * _SECOND_MS)
