"""The commands on one key of Redis strings whose meaning does not depend on the time.

They are written anew, not borrowed from `leto.kv`: a mistake there must not be repeated here.
What expires is not modelled, since a history does not say when that happened.
"""

import base64
import binascii
from collections.abc import Hashable, Mapping, Sequence
from enum import Enum
from typing import Final, TypeAlias

import attrs

from leto_sim.lincheck.history import UNKNOWN, Dialect, FieldError, Json, format_value
from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation, States


class Verb(Enum):
    GET = "GET"
    SET = "SET"
    SETNX = "SETNX"
    GETSET = "GETSET"
    GETDEL = "GETDEL"
    APPEND = "APPEND"
    STRLEN = "STRLEN"
    INCR = "INCR"
    DECR = "DECR"
    INCRBY = "INCRBY"
    DECRBY = "DECRBY"
    DEL = "DEL"
    EXISTS = "EXISTS"


class SetOption(Enum):
    NX = "NX"
    XX = "XX"
    GET = "GET"


WITH_ARGUMENT: Final = frozenset(
    {Verb.SET, Verb.SETNX, Verb.GETSET, Verb.APPEND, Verb.INCRBY, Verb.DECRBY}
)
READS: Final = frozenset({Verb.GET, Verb.STRLEN, Verb.EXISTS})


@attrs.frozen
class KeyCommand:
    """A command on one key. `argument` is the value or number of those that have one."""

    verb: Verb
    argument: bytes = b""
    options: frozenset[SetOption] = frozenset()


@attrs.frozen
class ErrorReply:
    """The server refused the command because of what the key holds; nothing changed."""

    text: str = ""


class UnknownReply(Enum):
    """The client was answered, but the history does not say what."""

    REPLY = "?"


KeyReply: TypeAlias = bytes | int | ErrorReply | UnknownReply | None
KeyOperation: TypeAlias = Operation[KeyCommand, KeyReply]
SET_REPLY: Final = b"OK"
_INT64_MIN: Final = -(2**63)
_INT64_MAX: Final = 2**63 - 1
_INTEGER_DIGITS_MAX: Final = 20
_SET_VERBS: Final = frozenset({Verb.SET, Verb.SETNX, Verb.GETSET})
_DELETE_VERBS: Final = frozenset({Verb.DEL, Verb.GETDEL})
_COUNTER_VERBS: Final = frozenset({Verb.INCR, Verb.DECR, Verb.INCRBY, Verb.DECRBY})


class StringKey(Model[KeyCommand, KeyReply]):
    """A key that holds a string of bytes or nothing. An error's text does not matter."""

    def __init__(self, initial: bytes | None = None) -> None:
        self._initial = initial

    def initial(self) -> Hashable:
        return self._initial

    def step(self, state: Hashable, operation: KeyOperation) -> Hashable | Impossible:
        assert state is None or isinstance(state, bytes), state
        after, reply = apply_command(state, operation.command)
        if operation.returned is None or _is_same_reply(reply, operation.result):
            return after
        return IMPOSSIBLE

    def may_change(self, operation: KeyOperation) -> bool:
        return operation.command.verb not in READS and not _had_no_effect(operation)

    def found(self, operation: KeyOperation) -> States:
        command, result = operation.command, operation.result
        increment = increment_of(command)
        if increment is not None and isinstance(result, int):
            return _states_for_number(result - increment)
        match command.verb, result:
            case (Verb.GET | Verb.GETSET | Verb.GETDEL, bytes() | None):
                return (result,)
            case (Verb.SET, bytes()) if SetOption.GET in command.options:
                return (result,)
            case (Verb.DEL | Verb.EXISTS, 0) | (Verb.SETNX, 1):
                return (None,)
            case _:
                return ()

    def found_before(self, operation: KeyOperation, left: States) -> States:
        """APPEND and the counting commands show what there was before."""
        command, last = operation.command, left[-1]
        if not isinstance(last, bytes):
            return ()
        if command.verb is Verb.APPEND:
            shorter = last.removesuffix(command.argument)
            return (shorter,) if shorter else (None, shorter)
        increment, number = increment_of(command), _as_integer(last)
        return () if increment is None or number is None else _states_for_number(number - increment)

    def left(self, operation: KeyOperation) -> States:
        verb, result = operation.command.verb, operation.result
        is_conditional = verb is Verb.SETNX or operation.command.options
        if _had_no_effect(operation) or (result is UnknownReply.REPLY and is_conditional):
            return ()
        if verb in _SET_VERBS:
            return (operation.command.argument,)
        if verb in _DELETE_VERBS:
            return (None,)
        if operation.returned is None:
            return ()
        if verb is Verb.GET and isinstance(result, bytes | None):
            return (result,)
        return (b"%d" % result,) if verb in _COUNTER_VERBS and isinstance(result, int) else ()

    def may_leave(self, operation: KeyOperation, states: States) -> bool:
        """APPEND shows what the value ends with, and how long it is."""
        if operation.command.verb is not Verb.APPEND or _had_no_effect(operation):
            return super().may_leave(operation, states)
        return any(
            isinstance(value, bytes)
            and value.endswith(operation.command.argument)
            and (operation.returned is None or operation.result in {len(value), UnknownReply.REPLY})
            for value in states
        )


def apply_command(value: bytes | None, command: KeyCommand) -> tuple[bytes | None, KeyReply]:
    argument = command.argument
    match command.verb:
        case Verb.GET:
            return value, value
        case Verb.SET:
            is_set = (SetOption.XX if value is None else SetOption.NX) not in command.options
            reply = SET_REPLY if is_set else None
            after = argument if is_set else value
            return after, value if SetOption.GET in command.options else reply
        case Verb.SETNX:
            return (argument, 1) if value is None else (value, 0)
        case Verb.GETSET:
            return argument, value
        case Verb.GETDEL:
            return None, value
        case Verb.DEL:
            return None, int(value is not None)
        case Verb.EXISTS:
            return value, int(value is not None)
        case Verb.STRLEN:
            return value, len(value or b"")
        case Verb.APPEND:
            longer = (value or b"") + argument
            return longer, len(longer)
        case Verb.INCR | Verb.DECR | Verb.INCRBY | Verb.DECRBY:
            return _add(value, increment_of(command))


def increment_of(command: KeyCommand) -> int | None:
    """By how much it counts; None if its argument is not a number, or it does not count."""
    match command.verb:
        case Verb.INCR:
            return 1
        case Verb.DECR:
            return -1
        case Verb.INCRBY:
            return _as_integer(command.argument)
        case Verb.DECRBY:
            decrement = _as_integer(command.argument)
            return None if decrement in {None, _INT64_MIN} else -(decrement or 0)
        case _:
            return None


def _add(value: bytes | None, increment: int | None) -> tuple[bytes | None, KeyReply]:
    number = 0 if value is None else _as_integer(value)
    if number is None or increment is None:
        return value, ErrorReply()
    number += increment
    if not _INT64_MIN <= number <= _INT64_MAX:
        return value, ErrorReply()
    return b"%d" % number, number


def _as_integer(value: bytes) -> int | None:
    """The number that Redis reads in the value: canonical decimal, 64 bits."""
    if len(value) > _INTEGER_DIGITS_MAX or not value.lstrip(b"-").isdigit():
        return None
    number = int(value)
    canonical = b"%d" % number == value and _INT64_MIN <= number <= _INT64_MAX
    return number if canonical else None


def _is_same_reply(expected: KeyReply, actual: KeyReply) -> bool:
    if actual is UnknownReply.REPLY:
        return True
    if isinstance(expected, ErrorReply):
        return isinstance(actual, ErrorReply)
    return type(expected) is type(actual) and expected == actual


def _had_no_effect(operation: KeyOperation) -> bool:
    """Whether the reply says that nothing was changed."""
    command, result = operation.command, operation.result
    if operation.returned is None:
        return False
    if isinstance(result, ErrorReply):
        return True
    if command.verb is Verb.SETNX:
        return result == 0
    if SetOption.GET in command.options:  # the reply is what was there, whether it was set or not
        return (SetOption.XX if result is None else SetOption.NX) in command.options
    return command.verb is Verb.SET and result is None


def _states_for_number(number: int) -> States:
    return (b"%d" % number,) if number else (None, b"0")


class KeyDialect(Dialect[KeyCommand, KeyReply]):
    """Commands on keys of strings, as they are sent: a name and its arguments after the key."""

    name = "kv"
    model = StringKey()

    def decode(self, name: str, arguments: Sequence[Json]) -> KeyCommand:
        verb = Verb.__members__.get(name.upper())
        if verb is None:
            raise FieldError(
                "op", f"must be one of {', '.join(Verb.__members__)}, not {format_value(name)}"
            )
        least = 1 if verb in WITH_ARGUMENT else 0
        if len(arguments) < least or (verb is not Verb.SET and len(arguments) > least):
            raise FieldError("args", f"must be {least} for {verb.value}, not {len(arguments)}")
        if not least:
            return KeyCommand(verb)
        options = frozenset(_parse_set_option(word) for word in arguments[1:])
        if {SetOption.NX, SetOption.XX} <= options:
            raise FieldError("args", "cannot be both NX and XX")
        return KeyCommand(verb, _decode_bytes("args", arguments[0]), options)

    def decode_result(self, command: KeyCommand, result: Json) -> KeyReply:
        del command
        if isinstance(result, bool | float):
            raise FieldError("result", f"is not a reply: {format_value(result)}")
        if result is None or isinstance(result, int):
            return result
        if result == UNKNOWN:
            return UnknownReply.REPLY
        if isinstance(result, Mapping) and "error" in result:
            return ErrorReply(str(result["error"]))
        return _decode_bytes("result", result)

    def encode(self, command: KeyCommand) -> tuple[str, Sequence[Json]]:
        if command.verb not in WITH_ARGUMENT:
            return command.verb.value, ()
        options = sorted(option.value for option in command.options)
        return command.verb.value, (_encode_bytes(command.argument), *options)

    def encode_result(self, result: KeyReply) -> Json:
        if isinstance(result, bytes):
            return _encode_bytes(result)
        if isinstance(result, UnknownReply):
            return UNKNOWN
        return {"error": result.text} if isinstance(result, ErrorReply) else result


def _parse_set_option(word: Json) -> SetOption:
    try:
        return SetOption(str(word).upper())
    except ValueError:
        what = f"after SET's value must be NX, XX or GET, not {format_value(word)}"
        raise FieldError("args", what) from None


def _encode_bytes(data: bytes) -> Json:
    """A string where that is possible, so that people can read it."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def _decode_bytes(field: str, value: Json) -> bytes:
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")
    encoded = value.get("base64") if isinstance(value, Mapping) else None
    if not isinstance(encoded, str):
        raise FieldError(field, f"must be a string or {{'base64': …}}, not {format_value(value)}")
    try:
        return base64.b64decode(encoded, validate=True)
    except binascii.Error as error:
        raise FieldError(field, f"is not base64: {error}") from None
