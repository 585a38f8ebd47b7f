"""SCAN and its like: keys, or the elements of a value, a few at a time.

Responsible for their words. How a cursor finds its way through what comes and goes is the
business of the keyspace, and of `leto.kv.storage.buckets`.
"""

import re
from itertools import chain
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import Options, read_at_least, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.generic.commands import type_of
from leto.kv.generic.glob import PATTERN_BYTES_MAX, filter_by_glob
from leto.kv.storage.collection import Scannable
from leto.kv.storage.keyspace import Keyspace
from leto.resp import Reply, Request

command = CommandGroup("generic")

_DEFAULT_COUNT: Final = 10  # Redis's, too
# A larger count would keep other clients waiting; the cursor says that there is more.
_COUNT_MAX: Final = 10_000
_CURSOR: Final = re.compile(rb"(?:[+-]?[0-9]{1,4000})?")  # Python reads no longer numbers
_CURSOR_LIMIT: Final = 2**64


@command(
    "SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]",
    "readonly; 2.8.0",
    "Iterate over the keys",
    differs="See [SCAN](#scan). COUNT is limited to 10,000.",
)
def scan(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    cursor = required(_read_cursor(arguments[1]), errors.INVALID_CURSOR)
    options = _read_scan_options(arguments)
    cursor, found = keyspace.scan(cursor, options.get_int("COUNT", _DEFAULT_COUNT))
    listed = filter_by_glob(options.get_bytes("MATCH", b"*"), found)
    wanted = options.get_bytes("TYPE")
    if wanted is not None:
        name = wanted.decode("utf-8", "replace").lower()
        listed = tuple([key for key in listed if type_of(keyspace.get(key)).text == name])
    return b"%d" % cursor, listed


def scan_elements(keyspace: Keyspace, arguments: Request, kind: type[Scannable]) -> Reply:
    """HSCAN, SSCAN and ZSCAN: key cursor [MATCH pattern] [COUNT count] [NOVALUES | NOSCORES]."""
    cursor = required(_read_cursor(arguments[2]), errors.INVALID_CURSOR)
    value = keyspace.get_collection(arguments[1], kind)
    if value is None:
        return b"0", ()
    try:
        options = _read_scan_options(arguments)
    except CommandError as error:
        if error.reply == errors.SYNTAX and b"NOVALUES" in map(bytes.upper, arguments[3:]):
            return errors.NOVALUES_ONLY_IN_HSCAN
        raise
    cursor, found = value.scan(cursor, options.get_int("COUNT", _DEFAULT_COUNT))
    has_names_only = "NOVALUES" in options or "NOSCORES" in options
    elements = {element[0]: element[:1] if has_names_only else element for element in found}
    listed = [elements[name] for name in filter_by_glob(options.get_bytes("MATCH", b"*"), elements)]
    return b"%d" % cursor, tuple(chain.from_iterable(listed))


def _read_scan_options(arguments: Request) -> Options:
    options = read_options(arguments, COUNT=_read_count)
    if len(options.get_bytes("MATCH", b"")) > PATTERN_BYTES_MAX:
        raise CommandError(errors.PATTERN_TOO_LONG)
    return options


def _read_cursor(text: bytes) -> int | None:
    """Read a cursor as C's `strtoul` does: "00", "+0" and nothing are 0, -1 is the greatest."""
    if not _CURSOR.fullmatch(text):
        return None
    number = int(text or b"0")
    return number % _CURSOR_LIMIT if abs(number) < _CURSOR_LIMIT else None


def _read_count(text: bytes) -> int:
    return min(read_at_least(text, 1, errors.SYNTAX), _COUNT_MAX)
