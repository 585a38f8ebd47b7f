"""The model of one Redis string key, for the commands that do not depend on time.

The commands are reimplemented rather than imported from `leto.kv`, so that a bug there is not
repeated here. Expiry is not modelled, because a history does not record when a key expired.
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
    """The Redis commands that `StringKey` models."""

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
    """The options of SET that `StringKey` models."""

    NX = "NX"
    XX = "XX"
    GET = "GET"


WITH_ARGUMENT: Final = frozenset(
    {Verb.SET, Verb.SETNX, Verb.GETSET, Verb.APPEND, Verb.INCRBY, Verb.DECRBY}
)
READS: Final = frozenset({Verb.GET, Verb.STRLEN, Verb.EXISTS})


@attrs.frozen
class KeyCommand:
    """A Redis command on one key.

    Attributes:
        verb: The command's name.
        argument: The value or increment, for the commands that take one.
        options: The options of SET.
    """

    verb: Verb
    argument: bytes = b""
    options: frozenset[SetOption] = frozenset()


@attrs.frozen
class ErrorReply:
    """An error reply caused by the key's value. The command has changed nothing.

    Attributes:
        text: The error message.
    """

    text: str = ""


class UnknownReply(Enum):
    """A marker for a reply that the client received, but the history does not contain."""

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
    """The model of a key that holds a byte string or does not exist. Error texts are ignored.

    Args:
        initial: The value before any command; None if the key does not exist.
    """

    def __init__(self, initial: bytes | None = None) -> None:
        self._initial = initial

    def initial(self) -> Hashable:
        return self._initial

    def step(self, state: Hashable, operation: KeyOperation) -> Hashable | Impossible:
        """Return the value after the command, or `IMPOSSIBLE` if its reply contradicts `state`."""
        assert state is None or isinstance(state, bytes), f"not a string value: {state!r}"
        value_after, reply = apply_command(state, operation.command)
        if operation.returned is None or _is_same_reply(reply, operation.result):
            return value_after
        return IMPOSSIBLE

    def may_change(self, operation: KeyOperation) -> bool:
        return operation.command.verb not in READS and not _had_no_effect(operation)

    def effect_key(self, operation: KeyOperation) -> Hashable:
        return operation.command

    def found(self, operation: KeyOperation) -> States:
        """Return the values that the key can have held before the operation, judging by its reply.

        None stands for a missing key. An empty result means that the reply reveals nothing.
        """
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
        """Infer the key's value before an APPEND or a counter command by undoing the command.

        `left` holds the possible values after it. An empty result means that nothing can be
        inferred.
        """
        command, value_after = operation.command, left[-1]
        if not isinstance(value_after, bytes):
            return ()
        if command.verb is Verb.APPEND:
            value_before = value_after.removesuffix(command.argument)
            return (value_before,) if value_before else (None, value_before)
        increment, number = increment_of(command), _as_integer(value_after)
        return () if increment is None or number is None else _states_for_number(number - increment)

    def left(self, operation: KeyOperation) -> States:
        """Return the key's value after the operation (None if deleted); empty if it is unknown."""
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
        """Return whether the key's value after the operation can be one of `states`.

        For APPEND, the value must end with the argument, and have the length in the reply. An
        unanswered counter command leaves only integers: on another value it changes nothing, so the
        search treats it as never executed.
        """
        if operation.returned is None and operation.command.verb in _COUNTER_VERBS:
            return any(
                isinstance(value, bytes) and _as_integer(value) is not None for value in states
            )
        if operation.command.verb is not Verb.APPEND or _had_no_effect(operation):
            return super().may_leave(operation, states)
        return any(
            isinstance(value, bytes)
            and value.endswith(operation.command.argument)
            and (operation.returned is None or operation.result in {len(value), UnknownReply.REPLY})
            for value in states
        )


def apply_command(value: bytes | None, command: KeyCommand) -> tuple[bytes | None, KeyReply]:
    """Execute a command on a value as Redis does; return the new value and the reply."""
    argument = command.argument
    match command.verb:
        case Verb.GET:
            return value, value
        case Verb.SET:
            is_set = (SetOption.XX if value is None else SetOption.NX) not in command.options
            reply = SET_REPLY if is_set else None
            value_after = argument if is_set else value
            return value_after, value if SetOption.GET in command.options else reply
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
            appended = (value or b"") + argument
            return appended, len(appended)
        case Verb.INCR | Verb.DECR | Verb.INCRBY | Verb.DECRBY:
            return _add(value, increment_of(command))


def increment_of(command: KeyCommand) -> int | None:
    """Return the amount that a counter command adds; None if invalid, or for other commands."""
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
    """Add to a counter; return the new value and the reply, which is an error on overflow."""
    number = 0 if value is None else _as_integer(value)
    if number is None or increment is None:
        return value, ErrorReply()
    number += increment
    if not _INT64_MIN <= number <= _INT64_MAX:
        return value, ErrorReply()
    return b"%d" % number, number


def _as_integer(value: bytes) -> int | None:
    """Parse a value as Redis does, as a canonical 64-bit decimal integer; None if it is not."""
    if len(value) > _INTEGER_DIGITS_MAX or not value.removeprefix(b"-").isdigit():
        return None
    number = int(value)
    canonical = b"%d" % number == value and _INT64_MIN <= number <= _INT64_MAX
    return number if canonical else None


def _is_same_reply(expected: KeyReply, actual: KeyReply) -> bool:
    """Return whether replies match. An unknown reply matches any; error texts are ignored."""
    if actual is UnknownReply.REPLY:
        return True
    if isinstance(expected, ErrorReply):
        return isinstance(actual, ErrorReply)
    return type(expected) is type(actual) and expected == actual


def _had_no_effect(operation: KeyOperation) -> bool:
    """Return whether the reply proves that the operation changed nothing."""
    command, result = operation.command, operation.result
    if operation.returned is None:
        return False
    if isinstance(result, ErrorReply):
        return True
    if command.verb is Verb.SETNX:
        return result == 0
    if SetOption.GET in command.options:  # the reply is the old value, whether or not it was set
        return (SetOption.XX if result is None else SetOption.NX) in command.options
    return command.verb is Verb.SET and result is None


def _states_for_number(number: int) -> States:
    """Return the states in which a counter has this value; a missing key counts as 0."""
    return (b"%d" % number,) if number else (None, b"0")


class KeyDialect(Dialect[KeyCommand, KeyReply]):
    """The dialect of Redis string commands.

    A record has the command's name, and the arguments that follow the key.
    """

    name = "kv"
    model = StringKey()

    def decode(self, name: str, arguments: Sequence[Json]) -> KeyCommand:
        """Return the command with this name and these JSON arguments, or raise `FieldError`."""
        verb = Verb.__members__.get(name.upper())
        if verb is None:
            raise FieldError(
                "op", f"must be one of {', '.join(Verb.__members__)}, not {format_value(name)}"
            )
        required_count = 1 if verb in WITH_ARGUMENT else 0
        if len(arguments) < required_count or (
            verb is not Verb.SET and len(arguments) > required_count
        ):
            raise FieldError(
                "args", f"must be {required_count} for {verb.value}, not {len(arguments)}"
            )
        if not required_count:
            return KeyCommand(verb)
        options = frozenset(_parse_set_option(arg) for arg in arguments[1:])
        if {SetOption.NX, SetOption.XX} <= options:
            raise FieldError("args", "cannot be both NX and XX")
        return KeyCommand(verb, _decode_bytes("args", arguments[0]), options)

    def decode_result(self, command: KeyCommand, result: Json) -> KeyReply:
        """Return a reply from its JSON form: null, an integer, bytes, an error, or unknown."""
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
        """Return a command's name, and its value and options as JSON arguments."""
        if command.verb not in WITH_ARGUMENT:
            return command.verb.value, ()
        options = sorted(option.value for option in command.options)
        return command.verb.value, (_encode_bytes(command.argument), *options)

    def encode_result(self, result: KeyReply) -> Json:
        """Return a reply in its JSON form."""
        if isinstance(result, bytes):
            return _encode_bytes(result)
        if isinstance(result, UnknownReply):
            return UNKNOWN
        return {"error": result.text} if isinstance(result, ErrorReply) else result


def _parse_set_option(arg: Json) -> SetOption:
    """Parse an option of SET (NX, XX or GET), or raise `FieldError`."""
    try:
        return SetOption(str(arg).upper())
    except ValueError:
        message = f"may have only NX, XX or GET after the value of a SET, not {format_value(arg)}"
        raise FieldError("args", message) from None


def _encode_bytes(data: bytes) -> Json:
    """Encode bytes as a readable string if they are UTF-8, and as `{"base64": ...}` otherwise."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def _decode_bytes(field: str, value: Json) -> bytes:
    """Decode a JSON string or `{"base64": ...}` to bytes, or raise `FieldError` about `field`."""
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")
    encoded = value.get("base64") if isinstance(value, Mapping) else None
    if not isinstance(encoded, str):
        raise FieldError(field, f"must be a string or {{'base64': …}}, not {format_value(value)}")
    try:
        return base64.b64decode(encoded, validate=True)
    except binascii.Error as error:
        raise FieldError(field, f"is not base64: {error}") from None
