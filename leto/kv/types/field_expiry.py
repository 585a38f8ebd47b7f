"""Commands for the expiry of hash fields: the HEXPIRE and HTTL families, HGETEX, HSETEX, HGETDEL.

Relative times count from `stamp_ms`, the log entry's timestamp, so all nodes compute the same
expiry time.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_at_least, read_integer_in_range
from leto.kv.commands.stepwise import build_reply
from leto.kv.commands.table import CommandGroup
from leto.kv.commands.times import (
    MILLIS,
    SECONDS,
    TIME_OPTIONS,
    UNIX_MILLIS,
    UNIX_SECONDS,
    TimeFormat,
)
from leto.kv.errors import CommandError
from leto.kv.generic.commands import EXPIRE_CONDITIONS
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.expiring_hashes import FIELD_EXPIRY_MS_MAX, ExpiringHash
from leto.kv.types.hashes import Hash
from leto.resp import ErrorReply, Reply, Request
from leto.steps import ELEMENTS_PER_STEP, Incremental, Steps, run_or_defer

command = CommandGroup("hash", level=4)

_INT32_MAX: Final = 2**31 - 1
_NO_FIELD: Final = -2
_NO_EXPIRY: Final = -1


class _HashEditor:
    """A wrapper through which one command reads and changes a hash's fields and their expiry.

    It converts a `Hash` to an `ExpiringHash` when necessary. The command calls `save` at the end.
    """

    def __init__(self, keyspace: Keyspace, key: bytes, hash_: Hash) -> None:
        self._keyspace = keyspace
        self._key = key
        self._hash = hash_
        self._is_changed = False

    def __contains__(self, field: bytes) -> bool:
        return field in self._hash.fields

    def get(self, field: bytes) -> bytes | None:
        return self._hash.fields.get(field)

    def expires_at_ms(self, field: bytes) -> int | None:
        return self._hash.expires_at_ms(field) if isinstance(self._hash, ExpiringHash) else None

    def set(self, field: bytes, value: bytes, *, keeps_expiry: bool) -> None:
        if keeps_expiry:
            self._hash.replace(field, value)
        else:
            self._hash.set(field, value)
        self._is_changed = True

    def remove(self, field: bytes) -> None:
        self._is_changed |= self._hash.remove(field)

    def persist(self, field: bytes) -> bool:
        """Remove the field's expiry, and return whether it had one."""
        had_expiry = isinstance(self._hash, ExpiringHash) and self._hash.persist(field)
        self._is_changed |= had_expiry
        return had_expiry

    def expire_at(self, field: bytes, expires_at_ms: int) -> bool:
        """Set the field's expiry time, or delete the field if that time has already passed.

        Return whether the field still exists. The current time is the log's timestamp, `stamp_ms`.
        Until `expiry_paused_until_ms`, the keyspace expires nothing, so the field is kept even if
        its time has passed.
        """
        if max(expires_at_ms, self._keyspace.expiry_paused_until_ms) <= self._keyspace.stamp_ms:
            self.remove(field)
            return False
        if not isinstance(self._hash, ExpiringHash):
            original, self._hash = self._hash, self._keyspace.new_collection(ExpiringHash)
            self._hash.copy_fields_from(original)
        self._hash.expire_at(field, expires_at_ms)
        self._is_changed = True
        return True

    def save(self) -> None:
        """Store the hash in the keyspace if it has changed."""
        if self._is_changed:
            self._keyspace.save_collection(self._key, self._hash)


@attrs.define
class _Options:
    """The parsed options of HEXPIRE, HGETEX or HSETEX, which may come in any order."""

    fields: Request | None = None  # for HSETEX, alternating fields and values
    condition: bytes = b""
    has_two_conditions: bool = False
    expiry: bytes = b""  # EX, PX, EXAT, PXAT, KEEPTTL or PERSIST
    expires_at_ms: int | None = None


@attrs.frozen(kw_only=True)
class _Syntax:
    """The option parser for HEXPIRE, HGETEX or HSETEX, configured for one of these commands.

    `non_time_expiry_option` is PERSIST for HGETEX, KEEPTTL for HSETEX, and empty for HEXPIRE.
    """

    command: str
    conditions: tuple[bytes, ...] = ()
    # PERSIST or KEEPTTL; empty if the command takes no expiry options.
    non_time_expiry_option: bytes = b""
    args_per_field: int = 1
    invalid_count_error: ErrorReply = errors.INVALID_FIELD_COUNT

    def read(self, args: Request, stamp_ms: int) -> _Options:
        """Parse the options of a request, or raise `CommandError`."""
        options, index = _Options(), 0
        while index < len(args):
            option = args[index].upper()
            if option == b"FIELDS":
                consumed = self._read_fields(options, args[index + 1 :])
            elif option in self.conditions:
                consumed = self._read_condition(options, option)
            elif self.non_time_expiry_option and (
                option in TIME_OPTIONS or option == self.non_time_expiry_option
            ):
                consumed = self._read_expiry(options, option, args[index + 1 :], stamp_ms)
            else:
                raise CommandError(errors.unknown_argument(args[index]))
            index += consumed
        if options.has_two_conditions:
            raise CommandError(errors.TWO_CONDITIONS)
        if options.fields is None:
            raise CommandError(errors.MISSING_FIELDS)
        return options

    def _read_fields(self, options: _Options, following: Request) -> int:
        """Parse the arguments after FIELDS; return how many were consumed, including FIELDS."""
        if options.fields is not None:
            raise CommandError(errors.FIELDS_TWICE)
        if len(following) < 2:  # noqa: PLR2004 - the count and a field
            raise CommandError(
                errors.WRONG_ARGUMENT_COUNT
                if self.non_time_expiry_option
                else errors.TOO_FEW_FIELDS
            )
        count = read_integer_in_range(following[0], 1, self.invalid_count_error, _INT32_MAX)
        end = 1 + count * self.args_per_field
        if end > len(following):
            raise CommandError(errors.WRONG_ARGUMENT_COUNT)
        options.fields = following[1:end]
        return 1 + end

    def _read_condition(self, options: _Options, option: bytes) -> int:
        """Record a condition such as NX or FNX; return the number of arguments consumed (1).

        HSETEX rejects a second condition immediately. HEXPIRE reports a conflict after parsing all
        options.
        """
        if options.condition and self.non_time_expiry_option:
            raise CommandError(errors.FNX_WITH_FXX)
        options.has_two_conditions |= options.condition not in {b"", option}
        options.condition = option
        return 1

    def _read_expiry(
        self, options: _Options, option: bytes, following: Request, stamp_ms: int
    ) -> int:
        """Parse an expiry option and its time, if any; return the number of arguments consumed."""
        if options.expiry:
            raise CommandError(errors.only_one_expiry(self.non_time_expiry_option))
        options.expiry = option
        if option == self.non_time_expiry_option:
            return 1
        if not following:
            raise CommandError(errors.MISSING_EXPIRE_TIME)
        options.expires_at_ms = _read_expiry_ms(
            following[0], TIME_OPTIONS[option], stamp_ms, self.command
        )
        return 2


def _read_expiry_ms(text: bytes, time_format: TimeFormat, stamp_ms: int, command_name: str) -> int:
    """Parse a field's expiry argument into a Unix time in ms, or raise `CommandError`."""
    time = read_at_least(text, 0, errors.NEGATIVE_EXPIRE_TIME)
    expires_at_ms = time_format.to_unix_ms(time, stamp_ms)
    if expires_at_ms > FIELD_EXPIRY_MS_MAX:
        raise CommandError(errors.invalid_expire_time(command_name))
    return expires_at_ms


@command(
    "HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the time to live of hash fields in seconds",
).with_argument(SECONDS)
@command(
    "HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the time to live of hash fields in milliseconds",
).with_argument(MILLIS)
@command(
    "HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the expiry of fields as a Unix time",
).with_argument(UNIX_SECONDS)
@command(
    "HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the expiry of fields as a Unix time in ms",
).with_argument(UNIX_MILLIS)
def hexpire(
    time_format: TimeFormat, keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Set the expiry of fields, and reply with a code for each.

    The code is -2 if the field is missing, 0 if the condition is not met, 1 if the expiry was set,
    and 2 if the field was deleted because the time has passed.
    """
    _, key, time_text, *args = arguments
    hash_ = keyspace.get_for_update(key, Hash)
    expires_at_ms = _read_expiry_ms(time_text, time_format, stamp_ms, arguments[0].decode().lower())
    options = _HEXPIRE.read(tuple(args), stamp_ms)
    condition = EXPIRE_CONDITIONS.get(options.condition)
    editor = _HashEditor(keyspace, key, hash_)

    def expire(field: bytes) -> int:
        if field not in editor:
            return _NO_FIELD
        if condition is not None and not condition(editor.expires_at_ms(field), expires_at_ms):
            return 0
        return 1 if editor.expire_at(field, expires_at_ms) else 2

    return _apply_to_fields(options.fields or (), expire, editor)


def _apply_to_fields(
    field_names: Request, change: Callable[[bytes], Reply], editor: _HashEditor
) -> Reply | Incremental[Reply]:
    """Apply `change` to each field name, save the hash, and return the array of results.

    With many fields, `run_or_defer` returns an `Incremental` instead: a generator that the server
    runs in slices, serving other clients at each `yield`.
    """

    def change_all() -> Steps[Reply]:
        replies: list[Reply] = []
        for done_count, field in enumerate(field_names, 1):
            replies.append(change(field))
            if done_count % ELEMENTS_PER_STEP == 0:
                yield
        editor.save()
        return tuple(replies)

    return run_or_defer(change_all(), len(field_names))


def _read_field_names(args: Request) -> Request:
    """Parse `FIELDS numfields field ...`, which must be all of `args`, and return the names."""
    keyword, count_text, *field_names = args
    if keyword.upper() != b"FIELDS":
        raise CommandError(errors.MISPLACED_FIELDS)
    count = read_integer_in_range(count_text, 1, errors.FIELD_COUNT_NOT_POSITIVE)
    if count != len(field_names):
        raise CommandError(errors.WRONG_FIELD_COUNT)
    return tuple(field_names)


@command(
    "HPERSIST key FIELDS numfields field ...",
    "write fast; update; 7.4.0",
    "Remove the expiry of hash fields",
)
def hpersist(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    editor = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    field_names = _read_field_names(arguments[2:])

    def persist(field: bytes) -> int:
        if field not in editor:
            return _NO_FIELD
        return 1 if editor.persist(field) else _NO_EXPIRY

    return _apply_to_fields(field_names, persist, editor)


@command(
    "HGETDEL key FIELDS numfields field ...",
    "write fast; RW access delete; 8.0.0",
    "Return the values of fields and delete the fields",
)
def hgetdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    editor = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    field_names = _read_field_names(arguments[2:])

    def get_and_delete(field: bytes) -> bytes | None:
        value = editor.get(field)
        editor.remove(field)
        return value

    return _apply_to_fields(field_names, get_and_delete, editor)


_HEXPIRE: Final = _Syntax(
    command="hexpire",
    conditions=(*EXPIRE_CONDITIONS,),
    invalid_count_error=errors.NUMFIELDS_NOT_POSITIVE,
)
_HGETEX: Final = _Syntax(command="hgetex", non_time_expiry_option=b"PERSIST")
_HSETEX: Final = _Syntax(
    command="hsetex",
    non_time_expiry_option=b"KEEPTTL",
    conditions=(b"FNX", b"FXX"),
    args_per_field=2,
)


@command(
    "HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field ...",
    "write fast; RW access update; 8.0.0",
    "Return the values of fields and change their expiry",
)
def hgetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    editor = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    options = _HGETEX.read(arguments[2:], stamp_ms)

    def get_and_update_expiry(field: bytes) -> bytes | None:
        value = editor.get(field)
        if value is not None and options.expires_at_ms is not None:
            editor.expire_at(field, options.expires_at_ms)
        elif value is not None and options.expiry:
            editor.persist(field)
        return value

    return _apply_to_fields(options.fields or (), get_and_update_expiry, editor)


@command(
    "HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields (field value) ...",
    "write denyoom fast; update; 8.0.0",
    "Set fields and their expiry",
)
def hsetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    """Set fields and their expiry; return 1, or 0 if the condition prevents it.

    FNX requires that none of the fields exist, and FXX that all do. With many fields, the server
    runs `set_all` in slices, and serves other clients at each `yield`.
    """
    options = _HSETEX.read(arguments[2:], stamp_ms)
    editor = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    field_names, values = (options.fields or ())[::2], (options.fields or ())[1::2]
    if options.condition and any(
        (name in editor) is (options.condition == b"FNX") for name in field_names
    ):
        return 0

    def set_all() -> Steps[Reply]:
        for done_count, (name, value) in enumerate(zip(field_names, values, strict=True), 1):
            editor.set(name, value, keeps_expiry=options.expiry == b"KEEPTTL")
            if options.expires_at_ms is not None:
                editor.expire_at(name, options.expires_at_ms)
            if done_count % ELEMENTS_PER_STEP == 0:
                yield
        editor.save()
        return 1

    return run_or_defer(set_all(), len(field_names))


@command(
    "HTTL key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the time to live of hash fields in seconds",
).with_argument(SECONDS)
@command(
    "HPTTL key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the time to live of hash fields in milliseconds",
).with_argument(MILLIS)
@command(
    "HEXPIRETIME key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the Unix time at which fields expire",
).with_argument(UNIX_SECONDS)
@command(
    "HPEXPIRETIME key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the Unix time in ms at which fields expire",
).with_argument(UNIX_MILLIS)
def httl(
    time_format: TimeFormat, keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Reply with each field's expiry in `time_format`: -2 if it is missing, -1 if it has none.

    Adding `unit_ms - 1` rounds up to the format's unit.
    """
    editor = _HashEditor(
        keyspace, arguments[1], keyspace.get_collection(arguments[1], Hash) or Hash()
    )
    field_names = _read_field_names(arguments[2:])

    def expiry_of(field: bytes) -> int:
        if field not in editor:
            return _NO_FIELD
        expires_at_ms = editor.expires_at_ms(field)
        return (
            _NO_EXPIRY
            if expires_at_ms is None
            else time_format.from_unix_ms(expires_at_ms, stamp_ms, time_format.unit_ms - 1)
        )

    return build_reply(keyspace, map(expiry_of, field_names), len(field_names), tuple)
