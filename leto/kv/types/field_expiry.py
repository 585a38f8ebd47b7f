"""When fields of hashes expire: HEXPIRE and its family, HGETEX, HSETEX, HGETDEL.

Responsible for what these commands read, do and answer. A relative time counts from `stamp_ms`, the log's
time, so all nodes compute the same due time.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_at_least, read_count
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
    """The fields of a hash, while a command changes them and when they expire."""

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
        would_expire = isinstance(self._hash, ExpiringHash) and self._hash.persist(field)
        self._is_changed |= would_expire
        return would_expire

    def expire_at(self, field: bytes, due_ms: int) -> bool:
        """Let a field expire then; False if that has passed, so that the field is gone."""
        if max(due_ms, self._keyspace.expiry_paused_until_ms) <= self._keyspace.stamp_ms:
            self.remove(field)
            return False
        if not isinstance(self._hash, ExpiringHash):
            plain, self._hash = self._hash, self._keyspace.new_collection(ExpiringHash)
            self._hash.copy_fields_from(plain)
        self._hash.expire_at(field, due_ms)
        self._is_changed = True
        return True

    def save(self) -> None:
        """Keep what has changed."""
        if self._is_changed:
            self._keyspace.save_collection(self._key, self._hash)


@attrs.define
class _Options:
    """What HEXPIRE, HGETEX and HSETEX say in any order."""

    fields: Request | None = None  # of HSETEX with their values
    condition: bytes = b""
    has_two_conditions: bool = False
    expiry: bytes = b""  # the option that said when, or KEEPTTL, or PERSIST
    expires_at_ms: int | None = None


@attrs.frozen(kw_only=True)
class _Syntax:
    """Which options one of these commands knows, and how it refuses the others."""

    command: str
    conditions: tuple[bytes, ...] = ()
    non_time_expiry_option: bytes = b""  # the option beside EX and its like
    args_per_field: int = 1
    invalid_count_error: ErrorReply = errors.INVALID_FIELD_COUNT

    def read(self, words: Request, stamp_ms: int) -> _Options:
        """Read what stands behind the key."""
        options, at = _Options(), 0
        while at < len(words):
            word = words[at].upper()
            if word == b"FIELDS":
                size = self._read_fields(options, words[at + 1 :])
            elif word in self.conditions:
                size = self._read_condition(options, word)
            elif self.non_time_expiry_option and (
                word in TIME_OPTIONS or word == self.non_time_expiry_option
            ):
                size = self._read_expiry(options, word, words[at + 1 :], stamp_ms)
            else:
                raise CommandError(errors.unknown_argument(words[at]))
            at += size
        if options.has_two_conditions:
            raise CommandError(errors.TWO_CONDITIONS)
        if options.fields is None:
            raise CommandError(errors.MISSING_FIELDS)
        return options

    def _read_fields(self, options: _Options, behind: Request) -> int:
        if options.fields is not None:
            raise CommandError(errors.FIELDS_TWICE)
        if len(behind) < 2:  # noqa: PLR2004 - the count and a field
            raise CommandError(
                errors.WRONG_ARGUMENT_COUNT
                if self.non_time_expiry_option
                else errors.TOO_FEW_FIELDS
            )
        count = read_count(behind[0], 1, self.invalid_count_error, _INT32_MAX)
        end = 1 + count * self.args_per_field
        if end > len(behind):
            raise CommandError(errors.WRONG_ARGUMENT_COUNT)
        options.fields = behind[1:end]
        return 1 + end

    def _read_condition(self, options: _Options, word: bytes) -> int:
        if options.condition and self.non_time_expiry_option:
            raise CommandError(errors.FNX_WITH_FXX)
        options.has_two_conditions |= options.condition not in {b"", word}
        options.condition = word
        return 1

    def _read_expiry(self, options: _Options, word: bytes, behind: Request, stamp_ms: int) -> int:
        if options.expiry:
            raise CommandError(errors.only_one_expiry(self.non_time_expiry_option))
        options.expiry = word
        if word == self.non_time_expiry_option:
            return 1
        if not behind:
            raise CommandError(errors.MISSING_EXPIRE_TIME)
        options.expires_at_ms = _read_expiry_ms(
            behind[0], TIME_OPTIONS[word], stamp_ms, self.command
        )
        return 2


def _read_expiry_ms(text: bytes, form: TimeFormat, stamp_ms: int, name: str) -> int:
    """Compute when fields expire."""
    time = read_at_least(text, 0, errors.NEGATIVE_EXPIRE_TIME)
    due_ms = form.to_unix_ms(time, stamp_ms)
    if due_ms > FIELD_EXPIRY_MS_MAX:
        raise CommandError(errors.invalid_expire_time(name))
    return due_ms


@command(
    "HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the time to live of fields",
).with_argument(SECONDS)
@command(
    "HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the time to live of fields in ms",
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
    form: TimeFormat, keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    _, key, time, *words = arguments
    hash_ = keyspace.get_for_update(key, Hash)
    due_ms = _read_expiry_ms(time, form, stamp_ms, arguments[0].decode().lower())
    options = _HEXPIRE.read(tuple(words), stamp_ms)
    condition = EXPIRE_CONDITIONS.get(options.condition)
    fields = _HashEditor(keyspace, key, hash_)

    def expire(field: bytes) -> int:
        if field not in fields:
            return _NO_FIELD
        if condition is not None and not condition(fields.expires_at_ms(field), due_ms):
            return 0
        return 1 if fields.expire_at(field, due_ms) else 2

    return _apply_to_fields(options.fields or (), expire, fields)


def _apply_to_fields(
    names: Request, change: Callable[[bytes], Reply], fields: _HashEditor
) -> Reply | Incremental[Reply]:
    """Do something to each of these fields; the replies are one."""

    def change_all() -> Steps[Reply]:
        replies: list[Reply] = []
        for number, name in enumerate(names, 1):
            replies.append(change(name))
            if number % ELEMENTS_PER_STEP == 0:
                yield
        fields.save()
        return tuple(replies)

    return run_or_defer(change_all(), len(names))


def _read_field_names(words: Request) -> Request:
    """Read `FIELDS numfields field ...`, where it can stand only in this place."""
    word, count_text, *names = words
    if word.upper() != b"FIELDS":
        raise CommandError(errors.MISPLACED_FIELDS)
    count = read_count(count_text, 1, errors.FIELD_COUNT_NOT_POSITIVE)
    if count != len(names):
        raise CommandError(errors.WRONG_FIELD_COUNT)
    return tuple(names)


@command(
    "HPERSIST key FIELDS numfields field ...",
    "write fast; update; 7.4.0",
    "Let fields stay for good",
)
def hpersist(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    fields = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    names = _read_field_names(arguments[2:])

    def persist(field: bytes) -> int:
        if field not in fields:
            return _NO_FIELD
        return 1 if fields.persist(field) else _NO_EXPIRY

    return _apply_to_fields(names, persist, fields)


@command(
    "HGETDEL key FIELDS numfields field ...",
    "write fast; RW access delete; 8.0.0",
    "Return the values of fields and delete the fields",
)
def hgetdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    fields = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    names = _read_field_names(arguments[2:])

    def take(field: bytes) -> bytes | None:
        value = fields.get(field)
        fields.remove(field)
        return value

    return _apply_to_fields(names, take, fields)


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
    fields = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    options = _HGETEX.read(arguments[2:], stamp_ms)

    def touch(field: bytes) -> bytes | None:
        value = fields.get(field)
        if value is not None and options.expires_at_ms is not None:
            fields.expire_at(field, options.expires_at_ms)
        elif value is not None and options.expiry:
            fields.persist(field)
        return value

    return _apply_to_fields(options.fields or (), touch, fields)


@command(
    "HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields (field value) ...",
    "write denyoom fast; update; 8.0.0",
    "Set fields and their expiry",
)
def hsetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    options = _HSETEX.read(arguments[2:], stamp_ms)
    fields = _HashEditor(keyspace, arguments[1], keyspace.get_for_update(arguments[1], Hash))
    names, values = (options.fields or ())[::2], (options.fields or ())[1::2]
    if options.condition and any(
        (name in fields) is (options.condition == b"FNX") for name in names
    ):
        return 0

    def set_all() -> Steps[Reply]:
        for number, (name, value) in enumerate(zip(names, values, strict=True), 1):
            fields.set(name, value, keeps_expiry=options.expiry == b"KEEPTTL")
            if options.expires_at_ms is not None:
                fields.expire_at(name, options.expires_at_ms)
            if number % ELEMENTS_PER_STEP == 0:
                yield
        fields.save()
        return 1

    return run_or_defer(set_all(), len(names))


@command(
    "HTTL key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the seconds that fields have to live",
).with_argument(SECONDS)
@command(
    "HPTTL key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the milliseconds that fields have to live",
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
    form: TimeFormat, keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    fields = _HashEditor(
        keyspace, arguments[1], keyspace.get_collection(arguments[1], Hash) or Hash()
    )
    names = _read_field_names(arguments[2:])

    def time_of(field: bytes) -> int:
        if field not in fields:
            return _NO_FIELD
        due_ms = fields.expires_at_ms(field)
        return (
            _NO_EXPIRY if due_ms is None else form.from_unix_ms(due_ms, stamp_ms, form.unit_ms - 1)
        )

    return keyspace.build_reply(map(time_of, names), len(names), tuple)
