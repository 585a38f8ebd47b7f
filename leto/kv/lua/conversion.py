"""Replies as a script sees them, and what a script returns as a reply.

Responsible for both directions, in RESP2 and in RESP3. How much memory that takes is the business of
`interpreter`.
"""

from itertools import chain
from typing import TYPE_CHECKING, Final
from zlib import crc32

from leto.kv.lua.libraries import LuaContext, Value
from leto.resp import (
    INTEGER_MIN,
    BigNumber,
    Double,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    Push,
    Reply,
    Request,
    SetReply,
    Simple,
    Verbatim,
)
from leto.resp.doubles import format_double

if TYPE_CHECKING:
    from collections.abc import Iterable

SAMPLED_BYTES: Final = 32  # Lua looks at all characters of a shorter string
_HASH_BUCKET_COUNT: Final = 65_536
DEPTH_MAX: Final = 100  # of tables in a reply
_SCALAR_TYPES: Final = frozenset({bytes, int})


def measure_reply(reply: Reply) -> tuple[int, int]:
    """How many bytes the strings of a reply have, and how many values there are."""
    match reply:
        case bytes():
            return len(reply), 1
        case tuple() if set(map(type, reply)) == {bytes}:
            return sum(map(len, reply)), len(reply)  # type: ignore[arg-type]  # as was asked
        case tuple():
            parts: Iterable[Reply] = reply
        case Push(members=parts) | SetReply(members=parts):
            pass
        case MapReply(pairs=pairs) | PairsReply(pairs=pairs):
            parts = chain.from_iterable(pairs)
        case Verbatim(text=text):
            return len(text), 1
        case _:
            return 0, 1
    size_bytes, count = 0, 1
    for part in parts:
        part_bytes, part_count = measure_reply(part)
        size_bytes += part_bytes
        count += part_count
    return size_bytes, count


class HashCollisionCounter:
    """Counts the strings of a script that Lua 5.1 takes for alike.

    Lua 5.1 finds a string by its length and by 32 of its characters, at most. To make a string, it looks at
    all others that have the same.
    """

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}

    def clear(self) -> None:
        """Forget all strings."""
        self._counts.clear()

    def add(self, text: bytes, used_bytes: int) -> int:
        """Count a string; return how many others Lua looks at.

        Args:
            text: has `SAMPLED_BYTES` or more.
            used_bytes: all that Lua has. Strings beyond that are gone: the script has let go of them.
        """
        size = len(text)
        # A few places are enough: a script has no memory for so many strings that it would matter.
        place = crc32(text[:: -((size >> 5) + 1)], size) % _HASH_BUCKET_COUNT
        count = min(self._counts.get(place, 0), used_bytes // size)
        self._counts[place] = count + 1
        return count


def to_lua(lua: LuaContext, reply: Reply, *, is_resp3: bool) -> Value:
    """What a script sees of a reply, in RESP2 or, if `is_new`, in RESP3."""
    match reply:
        case bytes() | int():
            return reply
        case tuple() if _SCALAR_TYPES.issuperset(map(type, reply)):
            return lua.make_table(reply)
        case None | NullArray():
            return None if is_resp3 else False
        case Simple(text=text):
            return lua.make_table({b"ok": text.encode("utf-8", "surrogateescape")})
        case ErrorReply(message=message):
            return lua.make_table({b"err": message.encode("utf-8", "surrogateescape")})
        case Double():
            if is_resp3:
                return lua.make_table({b"double": reply.number})
            exact = None if lua.is_legacy_script else reply.text  # a log has it in fewer digits
            return exact or format_double(reply.number)
        case BigNumber(text=digits):
            return digits.encode()
        case Verbatim(text=text_):
            return text_
        case MapReply(pairs=pairs, is_nested=True) if not is_resp3 and not lua.is_legacy_script:
            return lua.make_table([to_lua(lua, pair, is_resp3=False) for pair in pairs])
        case MapReply(pairs=pairs) if is_resp3:
            members = {
                to_lua(lua, key, is_resp3=True): to_lua(lua, one, is_resp3=True)
                for key, one in pairs
            }
            return lua.make_table({b"map": lua.make_table(members)})
        case SetReply(members=members_) if is_resp3:
            members = {to_lua(lua, one, is_resp3=True): True for one in members_}
            return lua.make_table({b"set": lua.make_table(members)})
        case PairsReply(pairs=pairs) if is_resp3:
            return lua.make_table([to_lua(lua, pair, is_resp3=True) for pair in pairs])
        case MapReply(pairs=pairs) | PairsReply(pairs=pairs):
            parts: tuple[Reply, ...] = tuple([part for pair in pairs for part in pair])
            return to_lua(lua, parts, is_resp3=is_resp3)
        case SetReply(members=members_) | Push(members=members_):
            return to_lua(lua, tuple(members_), is_resp3=is_resp3)
        case tuple():
            return lua.make_table([to_lua(lua, one, is_resp3=is_resp3) for one in reply])


def flat_array_bytes(members: tuple[Reply, ...]) -> int:
    """How many bytes the strings of an array have; -1 if it has more than strings, numbers and nulls."""
    size_bytes = 0
    for member in members:
        if isinstance(member, bytes):
            size_bytes += len(member)
        elif member is not None and not isinstance(member, int):
            return -1
    return size_bytes


def to_reply(lua: LuaContext, value: Value, depth: int = 0) -> Reply:
    """The reply that a script returns."""
    match value:
        case bytes():
            return value
        case bool():
            return 1 if value else None
        case int() | float():
            return to_integer(value)
    if depth > DEPTH_MAX:
        return ErrorReply("ERR reached lua stack limit")
    return _table_to_reply(lua, value, depth + 1) if lua.is_table(value) else None


def _table_to_reply(lua: LuaContext, table: Value, depth: int) -> Reply:
    fields = dict(lua.items(table))
    error, status, double = fields.get(b"err"), fields.get(b"ok"), fields.get(b"double")
    if isinstance(error, bytes):
        return ErrorReply(to_text(error))
    if isinstance(status, bytes):
        return Simple(to_text(status))
    if isinstance(double, int | float):
        return Double(float(double))
    if not lua.is_legacy_script and b"big_number" in fields:
        return BigNumber(to_text(fields[b"big_number"]))
    if not lua.is_legacy_script and lua.is_table(fields.get(b"verbatim_string")):
        parts = dict(lua.items(fields[b"verbatim_string"]))
        text, form = parts.get(b"string"), parts.get(b"format")
        if isinstance(text, bytes) and isinstance(form, bytes):
            return Verbatim(text, form[:3].ljust(3))
    if lua.is_table(fields.get(b"map")):
        pairs = [(to_reply(lua, key, depth), one) for key, one in lua.items(fields[b"map"])]
        return MapReply(tuple([(key, to_reply(lua, one, depth)) for key, one in pairs]))
    if lua.is_table(fields.get(b"set")):
        members = [to_reply(lua, one, depth) for one, _ in lua.items(fields[b"set"])]
        return SetReply(tuple(members))
    return to_array(lua, [fields.get(place) for place in range(1, len(fields) + 1)], depth)


def to_array(lua: LuaContext, members: list[Value], depth: int = 0) -> Reply:
    """The reply of an array, which ends before the first nil."""
    if None in members:
        del members[members.index(None) :]
    return tuple([to_reply(lua, one, depth) for one in members])


def to_integer(number: float) -> int:
    """As C makes an integer of a double: cut, and the least one if it is out of range."""
    # Compiled code would round INTEGER_MAX up to a float. NaN is in no range.
    if not -(2.0**63) <= number < 2.0**63:
        return INTEGER_MIN
    return int(number)


def to_request(arguments: tuple[Value, ...]) -> Request | ErrorReply:
    """The command that a script asks for."""
    if not arguments:
        return ErrorReply("ERR Please specify at least one argument for this redis lib call")
    request: list[bytes] = []
    for argument in arguments:
        if isinstance(argument, bytes):
            request.append(argument)
        elif isinstance(argument, int | float) and not isinstance(argument, bool):
            request.append(b"%.17g" % argument)
        else:
            return ErrorReply("ERR Lua redis lib command arguments must be strings or integers")
    return tuple(request)


def to_text(value: Value) -> str:
    """The text of a Lua string, or of what stands in its place."""
    return value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else str(value)
