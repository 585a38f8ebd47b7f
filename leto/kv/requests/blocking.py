"""Blocking commands, such as BLPOP and XREAD BLOCK, without the waiting.

Each blocking command is parsed into an equivalent non-blocking command and a timeout. The
non-blocking command is logged once there is data for it. The waiting happens on the node that the
client is connected to (`leto.server.keys.blocked_clients`).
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
from leto.kv.storage.collection import Collection
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types import lists
from leto.kv.types.sorted_sets import commands as sorted_sets
from leto.kv.types.streams.value import Stream
from leto.kv.types.streams.xread import XreadOptions, count_after, resolve_last_ids
from leto.levels import OLDEST_SERVED_LEVEL
from leto.resp import Double, ErrorReply, Reply, Request, Simple, parse_integer
from leto.resp.doubles import format_double, parse_double
from leto.steps import Incremental, run_to_end

command = CommandGroup("list")
sorted_set_command = CommandGroup("sorted-set")

_LIST: Final = lists.List.type_name
_SORTED_SET: Final = sorted_sets.SortedSet.type_name
_SECOND_MS: Final = 1000
_TIMEOUT_MS_MAX: Final = 2**63
_COUNT_MAX: Final = 2**63  # more than any COUNT
_UNLIMITED: Final = 2**127  # more than any number of clients can take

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
    """A parsed blocking command, described by its non-blocking equivalent."""

    keys: Request  # the keys to wait on; a pop uses the first that is not empty
    type_name: Simple  # the type of value that the keys must hold
    name: bytes  # the name of the non-blocking command
    args: Request  # its arguments after the keys; for a stream read, all of them
    pops_one: bool = False  # the reply is a single element, not an array of elements
    is_stream_read: bool = False  # XREAD or XREADGROUP
    group: bytes | None = None  # the consumer group of XREADGROUP
    takes_at_most: int = 1  # the elements that an attempt takes away from other clients

    @property
    def is_read_only(self) -> bool:
        """True if an attempt changes nothing, so that it can safely be repeated."""
        return self.is_stream_read and self.group is None

    def count_available(self, keyspace: Keyspace, key: bytes, reply_bytes_max: int | None) -> int:
        """Return how many elements of a key the clients that wait in such a command can share.

        For a consumer group, these are its undelivered entries. The count is unlimited if all
        clients get the same reply: the entries for XREAD, or an error if the group is gone. Pops
        are limited to the elements that should fit into `reply_bytes_max`, because an element whose
        reply is too large would be lost.
        """
        value = keyspace.get(key)
        if self.group is not None:
            if not isinstance(value, Stream) or self.group not in value.groups:
                return _UNLIMITED
            return count_after(value, value.groups[self.group].last_id)
        if not isinstance(value, Collection) or value.type_name != self.type_name:
            return 0
        if self.is_stream_read:
            return _UNLIMITED
        if reply_bytes_max is None or value.size_bytes <= reply_bytes_max:
            return len(value)
        return max(1, len(value) * reply_bytes_max // value.size_bytes)

    def nonblocking_request(self, keys: Request) -> Request:
        """Build the non-blocking request that makes one attempt on these keys."""
        if self.is_stream_read:
            return self.name, *self.args
        numkeys = (b"%d" % len(keys),) if self.name.endswith(b"MPOP") else ()
        return self.name, *numkeys, *keys, *self.args

    def to_client_reply(self, reply: Reply) -> Reply:
        """Convert the reply to the non-blocking request into the blocking command's reply.

        If `pops_one` is set, as for BLPOP and BZPOPMIN, the reply `(key, (element,))` of LMPOP or
        ZMPOP is flattened to `(key, element)` or `(key, member, score)`.
        """
        if not self.pops_one or not isinstance(reply, tuple):
            return reply
        key, popped = reply
        assert isinstance(popped, tuple), "the reply is a key and the popped elements"
        return (key, *popped[0]) if isinstance(popped[0], tuple) else (key, *popped)

    def undo_request(self, reply: Reply) -> Request | None:
        """Build the request that puts back the elements in the reply to a pop.

        Return None if nothing was popped, or if the element was moved to another list.
        """
        match reply:
            case (bytes(key), tuple(popped)) if self.name == b"LMPOP":
                push = b"LPUSH" if self.args[0].upper() == b"LEFT" else b"RPUSH"
                return (
                    push,
                    key,
                    *[element for element in reversed(popped) if isinstance(element, bytes)],
                )
            case (bytes(key), tuple(popped)):
                zadd_args: list[bytes] = []
                for element in popped:
                    match element:
                        case (bytes(member), Double(number=score)):
                            zadd_args += (format_double(score), member)
                return b"ZADD", key, b"NX", *zadd_args
            case _:
                return None


def undo_with_expiry(undo: Request, expires_at_ms: int) -> Request:
    """Convert `undo`, a push or ZADD that puts popped elements back, into a RESTORE with an expiry.

    This is for a key that was deleted when its last element was popped. If the key exists again,
    the RESTORE changes nothing and fails with `BUSY_KEY`.

    The payload is built by running `undo` and then DUMP on an empty keyspace, at time 0.
    """
    command_name, key, *_ = undo
    scratch = Keyspace()
    scratch.command_level = OLDEST_SERVED_LEVEL
    run_to_end(_UNDO_FUNCTIONS[command_name](scratch, undo, 0))
    payload = run_to_end(dump(scratch, (b"DUMP", key), 0))
    assert isinstance(payload, bytes), "`undo` has created the key, so DUMP returns a payload"
    return b"RESTORE", key, b"%d" % expires_at_ms, payload, b"ABSTTL"


def may_block(arguments: Request) -> bool:
    """Return whether a blocking command can block. XREAD and XREADGROUP need the BLOCK option."""
    if not arguments[0].upper().startswith(b"XREAD"):
        return True
    options = XreadOptions()
    with suppress(CommandError):
        options.read(arguments, is_group=arguments[0].upper() == b"XREADGROUP")
    return options.block_ms is not None and bool(options.streams)


def parse_blocking(keyspace: Keyspace | None, arguments: Request) -> tuple[BlockingCommand, int]:
    """Parse a blocking command. Return it with its timeout in milliseconds, or 0 for none.

    XREAD's ids `$` and `+` are resolved in `keyspace`, if there is one.

    Raises:
        CommandError: The arguments are invalid.
    """
    if arguments[0].upper().startswith(b"XREAD"):
        return _parse_blocking_xread(
            arguments if keyspace is None else resolve_last_ids(keyspace, arguments)
        )
    blocking = _parse_blocking_pop(arguments)
    # Validate the arguments with a dry run on an empty keyspace.
    dry_run_reply = _FUNCTIONS[blocking.name](
        Keyspace(), blocking.nonblocking_request(blocking.keys), 0
    )
    if isinstance(dry_run_reply, ErrorReply):
        raise CommandError(dry_run_reply)
    return blocking, _parse_timeout_ms(arguments[1 if _has_timeout_first(arguments) else -1])


@command(
    "BLPOP key ... timeout",
    "write noscript blocking; access delete; 2.0.0",
    "Pop the first element of a list, or block until one is available",
    differs="For all blocking pops, each node serves its clients in the order of their arrival, and the nodes take turns, which can delay a pop by 20 ms. The pop follows the push in a later log entry, so other commands can come first: with python-redis-lock, a client that releases the lock and asks again often overtakes those that wait.",
)
@command(
    "BRPOP key ... timeout",
    "write noscript blocking; access delete; 2.0.0",
    "Pop the last element of a list, or block until one is available",
)
@command(
    "BLMOVE source destination (LEFT | RIGHT) (LEFT | RIGHT) timeout",
    "write denyoom noscript blocking; access delete, insert; 6.2.0",
    "Move an element from one list to another, or block until one is available",
)
@command(
    "BRPOPLPUSH source destination timeout",
    "write denyoom noscript blocking; access delete, insert; 2.2.0",
    "Move the last element of a list to the front of another, or block until one is available",
)
@command(
    "BLMPOP timeout numkeys key ... (LEFT | RIGHT) [COUNT count]",
    "write blocking; access delete; 7.0.0",
    "Pop elements from the first non-empty list, or block until one is available",
)
@sorted_set_command(
    "BZPOPMIN key ... timeout",
    "write noscript blocking fast; access delete; 5.0.0",
    "Pop the member with the lowest score, or block until one is available",
)
@sorted_set_command(
    "BZPOPMAX key ... timeout",
    "write noscript blocking fast; access delete; 5.0.0",
    "Pop the member with the highest score, or block until one is available",
)
@sorted_set_command(
    "BZMPOP timeout numkeys key ... (MIN | MAX) [COUNT count]",
    "write blocking; access delete; 7.0.0",
    "Pop members from the first non-empty sorted set, or block until one is available",
)
def pop_without_blocking(
    keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Make a single attempt at a blocking pop or move, as in a transaction or a script."""
    blocking, _ = parse_blocking(keyspace, arguments)
    attempt = blocking.nonblocking_request(blocking.keys)
    reply = _FUNCTIONS[blocking.name](keyspace, attempt, stamp_ms)
    if isinstance(reply, Incremental):  # only BLMPOP and BZMPOP, whose replies need no conversion
        return reply
    return blocking.to_client_reply(reply)


def with_timeout(arguments: Request, remaining_us: int) -> Request:
    """Give a valid blocking command the rest of its timeout. That is at least a millisecond."""
    timeout_ms = max(1, -(-remaining_us // 1000))
    if arguments[0].upper().startswith(b"XREAD"):
        options = XreadOptions()
        options.read(arguments, is_group=arguments[0].upper() == b"XREADGROUP")
        position, text = options.block_position, b"%d" % timeout_ms
    else:
        position = 1 if _has_timeout_first(arguments) else len(arguments) - 1
        text = b"%d.%03d" % divmod(timeout_ms, _SECOND_MS)
    return *arguments[:position], text, *arguments[position + 1 :]


def _parse_blocking_xread(arguments: Request) -> tuple[BlockingCommand, int]:
    """Parse XREAD or XREADGROUP. Return it with its BLOCK timeout in milliseconds."""
    options, command_name = XreadOptions(), arguments[0].upper()
    options.read(arguments, is_group=command_name == b"XREADGROUP")
    blocking = BlockingCommand(
        keys=tuple([key for key, _ in options.streams]),
        type_name=Stream.type_name,
        name=command_name,
        group=options.group,
        args=arguments[1:],
        is_stream_read=True,
        takes_at_most=0 if options.group is None else options.count or _COUNT_MAX,
    )
    return blocking, options.block_ms or 0


def _has_timeout_first(arguments: Request) -> bool:
    """Return whether the timeout is the first argument, as in BLMPOP and BZMPOP."""
    return arguments[0].upper().endswith(b"MPOP")


def _parse_blocking_pop(arguments: Request) -> BlockingCommand:
    """Translate a blocking pop or move into its non-blocking form, without validating it."""
    command_name = arguments[0].upper()
    if _has_timeout_first(arguments):  # BLMPOP and BZMPOP
        key_count = parse_integer(arguments[2]) or 0
        args = arguments[3 + max(key_count, 0) :]  # the end, and perhaps COUNT with a number
        return BlockingCommand(
            keys=arguments[3 : 3 + max(key_count, 0)],
            type_name=_LIST if command_name == b"BLMPOP" else _SORTED_SET,
            name=command_name[1:],
            args=args,
            takes_at_most=(parse_integer(args[-1]) if args else None) or 1,
        )
    if command_name in _POPS:
        pop_command, type_name, end = _POPS[command_name]
        keys = arguments[1:-1]
        return BlockingCommand(
            keys=keys, type_name=type_name, name=pop_command, args=(end,), pops_one=True
        )
    # BLMOVE and BRPOPLPUSH
    return BlockingCommand(
        keys=arguments[1:2], type_name=_LIST, name=command_name[1:], args=arguments[2:-1]
    )


def _parse_timeout_ms(text: bytes) -> int:
    """Parse a timeout in seconds and round it up to milliseconds, or raise `CommandError`."""
    seconds = required(parse_double(text), errors.TIMEOUT_NOT_A_FLOAT)
    if seconds < 0:
        raise CommandError(errors.TIMEOUT_NEGATIVE)
    if isinf(seconds) or seconds * _SECOND_MS >= _TIMEOUT_MS_MAX:
        raise CommandError(errors.TIMEOUT_TOO_LONG)
    return ceil(seconds * _SECOND_MS)
