"""SCAN, HSCAN, SSCAN and ZSCAN, which iterate over keys or elements with a cursor.

This module parses the arguments and filters the results. `leto.kv.storage.keyspace` and
`leto.kv.storage.buckets` implement the cursors.
"""

import re
from itertools import chain
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import Options, read_at_least, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.generic.commands import type_of
from leto.kv.generic.glob import PATTERN_BYTES_MAX, filter_and_charge
from leto.kv.storage.collection import Scannable
from leto.kv.storage.keyspace import Keyspace
from leto.levels import ORDERED_SCANS_LEVEL
from leto.resp import Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps

command = CommandGroup("generic")

_DEFAULT_COUNT: Final = 10  # the same as in Redis
# A larger COUNT is reduced to this, so that it cannot block other clients.
_COUNT_MAX: Final = 10_000
_WORK_PER_ELEMENT: Final = 10
_ELEMENT_BYTES: Final = 200  # the tuples, dict item and formatted score of one scanned element
# Python's int() limits the number of digits.
_CURSOR: Final = re.compile(rb"(?:[+-]?[0-9]{1,4000})?")
_CURSOR_LIMIT: Final = 2**64


@command(
    "SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]",
    "readonly; 2.8.0",
    "Iterate over the keys",
    differs="See [SCAN](#scan). COUNT is limited to 10,000.",
)
def scan(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    cursor = required(_read_cursor(arguments[1]), errors.INVALID_CURSOR)
    options = _read_scan_options(arguments)
    count = options.get_int("COUNT", _DEFAULT_COUNT)
    if keyspace.unswept_count > ELEMENTS_AT_ONCE:
        return Incremental(_scan_in_steps(keyspace.view(), options, cursor, count))
    return _scan_reply(keyspace, options, *keyspace.scan(cursor, count))


def _scan_in_steps(keyspace: Keyspace, options: Options, cursor: int, count: int) -> Steps[Reply]:
    """Execute SCAN on a view, in which it may have to pass many expired keys."""
    cursor, keys = yield from keyspace.scan_in_steps(cursor, count)
    return _scan_reply(keyspace, options, cursor, keys)


def _scan_reply(keyspace: Keyspace, options: Options, cursor: int, keys: list[bytes]) -> Reply:
    """Build the reply of SCAN from the next cursor, and the keys that match its options."""
    keyspace.charge_work(_WORK_PER_ELEMENT * len(keys))
    matches = filter_and_charge(keyspace.meter, options.get_bytes("MATCH", b"*"), keys)
    type_filter = options.get_bytes("TYPE")
    if type_filter is not None:
        type_name = type_filter.decode("utf-8", "replace").lower()
        matches = tuple([key for key in matches if type_of(keyspace.get(key)).text == type_name])
    return b"%d" % cursor, matches


def scan_elements(
    keyspace: Keyspace, arguments: Request, collection_type: type[Scannable]
) -> Reply:
    """Execute HSCAN, SSCAN or ZSCAN on a collection of the given type.

    The arguments are `key cursor [MATCH pattern] [COUNT count] [NOVALUES | NOSCORES]`.
    """
    cursor = required(_read_cursor(arguments[2]), errors.INVALID_CURSOR)
    value = keyspace.get_collection(arguments[1], collection_type)
    if value is None:
        return b"0", ()
    try:
        options = _read_scan_options(arguments)
    except CommandError as error:
        if error.reply == errors.SYNTAX and b"NOVALUES" in map(bytes.upper, arguments[3:]):
            return errors.NOVALUES_ONLY_IN_HSCAN
        raise
    scanned = value.scan_sorted() if keyspace.command_level >= ORDERED_SCANS_LEVEL else None
    if scanned is None:
        count = options.get_int("COUNT", _DEFAULT_COUNT)
        keyspace.meter.reserve_temporary(_ELEMENT_BYTES * min(count, len(value)))
        cursor, scanned = value.scan(cursor, count)
    else:
        cursor = 0
    keyspace.charge_work(_WORK_PER_ELEMENT * len(scanned))
    has_names_only = "NOVALUES" in options or "NOSCORES" in options
    elements = {element[0]: element[:1] if has_names_only else element for element in scanned}
    names = filter_and_charge(keyspace.meter, options.get_bytes("MATCH", b"*"), elements)
    matches = [elements[name] for name in names]
    return b"%d" % cursor, tuple(chain.from_iterable(matches))


def _read_scan_options(arguments: Request) -> Options:
    """Parse the options of a scan command, and reject a MATCH pattern that is too long."""
    options = read_options(arguments, COUNT=_read_count)
    if len(options.get_bytes("MATCH", b"")) > PATTERN_BYTES_MAX:
        raise CommandError(errors.PATTERN_TOO_LONG)
    return options


def _read_cursor(text: bytes) -> int | None:
    """Parse a cursor like C's `strtoul`, or return None if it is invalid.

    "00", "+0" and the empty string are 0, and -1 wraps around to the largest cursor.
    """
    if not _CURSOR.fullmatch(text):
        return None
    number = int(text or b"0")
    return number % _CURSOR_LIMIT if abs(number) < _CURSOR_LIMIT else None


def _read_count(text: bytes) -> int:
    """Parse a positive COUNT, and cap it at `_COUNT_MAX`."""
    return min(read_at_least(text, 1, errors.SYNTAX), _COUNT_MAX)
