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
    TimeForm,
)
from leto.kv.errors import CommandError
from leto.kv.keys.commands import CONDITIONS
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.expiring_hashes import DUE_MS_MAX, ExpiringHash
from leto.kv.types.hashes import Hash
from leto.resp import ErrorReply, Reply, Request
from leto.steps import ELEMENTS_PER_STEP, Long, Steps, in_steps

command = CommandGroup("hash", level=4)

_C_INTEGER_MAX: Final = 2**31 - 1
_NO_FIELD: Final = -2
_NO_EXPIRY: Final = -1


class _Fields:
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

    def due_ms(self, field: bytes) -> int | None:
        return self._hash.due_ms(field) if isinstance(self._hash, ExpiringHash) else None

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
        if max(due_ms, self._keyspace.held_until_ms) <= self._keyspace.stamp_ms:
            self.remove(field)
            return False
        if not isinstance(self._hash, ExpiringHash):
            plain, self._hash = self._hash, self._keyspace.new(ExpiringHash)
            self._hash.take_over(plain)
        self._hash.expire_at(field, due_ms)
        self._is_changed = True
        return True

    def close(self) -> None:
        """Keep what has changed."""
        if self._is_changed:
            self._keyspace.close(self._key, self._hash)


@attrs.define
class _Options:
    """What HEXPIRE, HGETEX and HSETEX say in any order."""

    fields: Request | None = None  # of HSETEX with their values
    condition: bytes = b""
    has_two_conditions: bool = False
    expiry: bytes = b""  # the option that said when, or KEEPTTL, or PERSIST
    due_ms: int | None = None


@attrs.frozen(kw_only=True)
class _Syntax:
    """Which options one of these commands knows, and how it refuses the others."""

    command: str
    conditions: tuple[bytes, ...] = ()
    keeping: bytes = b""  # the option beside EX and its like
    words_per_field: int = 1
    no_count: ErrorReply = errors.INVALID_FIELD_COUNT

    def read(self, words: Request, stamp_ms: int) -> _Options:
        """Read what stands behind the key."""
        options, at = _Options(), 0
        while at < len(words):
            word = words[at].upper()
            if word == b"FIELDS":
                size = self._read_fields(options, words[at + 1 :])
            elif word in self.conditions:
                size = self._read_condition(options, word)
            elif self.keeping and (word in TIME_OPTIONS or word == self.keeping):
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
            raise CommandError(errors.WRONG_ARGUMENT_COUNT if self.keeping else errors.FEW_FIELDS)
        count = read_count(behind[0], 1, self.no_count, _C_INTEGER_MAX)
        end = 1 + count * self.words_per_field
        if end > len(behind):
            raise CommandError(errors.WRONG_ARGUMENT_COUNT)
        options.fields = behind[1:end]
        return 1 + end

    def _read_condition(self, options: _Options, word: bytes) -> int:
        if options.condition and self.keeping:
            raise CommandError(errors.FNX_WITH_FXX)
        options.has_two_conditions |= options.condition not in {b"", word}
        options.condition = word
        return 1

    def _read_expiry(self, options: _Options, word: bytes, behind: Request, stamp_ms: int) -> int:
        if options.expiry:
            raise CommandError(errors.only_one_expiry(self.keeping))
        options.expiry = word
        if word == self.keeping:
            return 1
        if not behind:
            raise CommandError(errors.MISSING_EXPIRE_TIME)
        options.due_ms = _read_due(behind[0], TIME_OPTIONS[word], stamp_ms, self.command)
        return 2


def _read_due(text: bytes, form: TimeForm, stamp_ms: int, name: str) -> int:
    """Compute when fields expire."""
    time = read_at_least(text, 0, errors.NEGATIVE_EXPIRE_TIME)
    due_ms = form.unix_ms(time, stamp_ms)
    if due_ms > DUE_MS_MAX:
        raise CommandError(errors.invalid_expire_time(name))
    return due_ms


@command(
    "HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the time to live of fields",
).given(SECONDS)
@command(
    "HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the time to live of fields in ms",
).given(MILLIS)
@command(
    "HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the expiry of fields as a Unix time",
).given(UNIX_SECONDS)
@command(
    "HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field ...",
    "write denyoom fast; update; 7.4.0",
    "Set the expiry of fields as a Unix time in ms",
).given(UNIX_MILLIS)
def hexpire(
    form: TimeForm, keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Long[Reply]:
    _, key, time, *words = arguments
    hash_ = keyspace.open(key, Hash)
    due_ms = _read_due(time, form, stamp_ms, arguments[0].decode().lower())
    options = _HEXPIRE.read(tuple(words), stamp_ms)
    condition = CONDITIONS.get(options.condition)
    fields = _Fields(keyspace, key, hash_)

    def expire(field: bytes) -> int:
        if field not in fields:
            return _NO_FIELD
        if condition is not None and not condition(fields.due_ms(field), due_ms):
            return 0
        return 1 if fields.expire_at(field, due_ms) else 2

    return _for_each(options.fields or (), expire, fields)


def _for_each(
    names: Request, change: Callable[[bytes], Reply], fields: _Fields
) -> Reply | Long[Reply]:
    """Do something to each of these fields; the replies are one."""

    def change_all() -> Steps[Reply]:
        replies: list[Reply] = []
        for number, name in enumerate(names, 1):
            replies.append(change(name))
            if number % ELEMENTS_PER_STEP == 0:
                yield
        fields.close()
        return tuple(replies)

    return in_steps(change_all(), len(names))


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
def hpersist(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Long[Reply]:
    fields = _Fields(keyspace, arguments[1], keyspace.open(arguments[1], Hash))
    names = _read_field_names(arguments[2:])

    def persist(field: bytes) -> int:
        if field not in fields:
            return _NO_FIELD
        return 1 if fields.persist(field) else _NO_EXPIRY

    return _for_each(names, persist, fields)


@command(
    "HGETDEL key FIELDS numfields field ...",
    "write fast; RW access delete; 8.0.0",
    "Return the values of fields and delete the fields",
)
def hgetdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Long[Reply]:
    fields = _Fields(keyspace, arguments[1], keyspace.open(arguments[1], Hash))
    names = _read_field_names(arguments[2:])

    def take(field: bytes) -> bytes | None:
        value = fields.get(field)
        fields.remove(field)
        return value

    return _for_each(names, take, fields)


_HEXPIRE: Final = _Syntax(
    command="hexpire", conditions=(*CONDITIONS,), no_count=errors.NO_FIELD_COUNT
)
_HGETEX: Final = _Syntax(command="hgetex", keeping=b"PERSIST")
_HSETEX: Final = _Syntax(
    command="hsetex", keeping=b"KEEPTTL", conditions=(b"FNX", b"FXX"), words_per_field=2
)


@command(
    "HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field ...",
    "write fast; RW access update; 8.0.0",
    "Return the values of fields and change their expiry",
)
def hgetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Long[Reply]:
    fields = _Fields(keyspace, arguments[1], keyspace.open(arguments[1], Hash))
    options = _HGETEX.read(arguments[2:], stamp_ms)

    def touch(field: bytes) -> bytes | None:
        value = fields.get(field)
        if value is not None and options.due_ms is not None:
            fields.expire_at(field, options.due_ms)
        elif value is not None and options.expiry:
            fields.persist(field)
        return value

    return _for_each(options.fields or (), touch, fields)


@command(
    "HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields (field value) ...",
    "write denyoom fast; update; 8.0.0",
    "Set fields and their expiry",
)
def hsetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Long[Reply]:
    options = _HSETEX.read(arguments[2:], stamp_ms)
    fields = _Fields(keyspace, arguments[1], keyspace.open(arguments[1], Hash))
    names, values = (options.fields or ())[::2], (options.fields or ())[1::2]
    if options.condition and any(
        (name in fields) is (options.condition == b"FNX") for name in names
    ):
        return 0

    def set_all() -> Steps[Reply]:
        for number, (name, value) in enumerate(zip(names, values, strict=True), 1):
            fields.set(name, value, keeps_expiry=options.expiry == b"KEEPTTL")
            if options.due_ms is not None:
                fields.expire_at(name, options.due_ms)
            if number % ELEMENTS_PER_STEP == 0:
                yield
        fields.close()
        return 1

    return in_steps(set_all(), len(names))


@command(
    "HTTL key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the seconds that fields have to live",
).given(SECONDS)
@command(
    "HPTTL key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the milliseconds that fields have to live",
).given(MILLIS)
@command(
    "HEXPIRETIME key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the Unix time at which fields expire",
).given(UNIX_SECONDS)
@command(
    "HPEXPIRETIME key FIELDS numfields field ...",
    "readonly fast; 7.4.0",
    "Return the Unix time in ms at which fields expire",
).given(UNIX_MILLIS)
def httl(
    form: TimeForm, keyspace: Keyspace, arguments: Request, stamp_ms: int
) -> Reply | Long[Reply]:
    fields = _Fields(keyspace, arguments[1], keyspace.find(arguments[1], Hash) or Hash())
    names = _read_field_names(arguments[2:])

    def time_of(field: bytes) -> int:
        if field not in fields:
            return _NO_FIELD
        due_ms = fields.due_ms(field)
        return _NO_EXPIRY if due_ms is None else form.reported(due_ms, stamp_ms, form.unit_ms - 1)

    return keyspace.listed(map(time_of, names), len(names), tuple)
