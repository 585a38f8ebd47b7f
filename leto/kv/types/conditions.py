"""Conditions on the current value of a string key, and the commands DIGEST and DELEX.

IFEQ and IFNE compare the value itself. IFDEQ and IFDNE compare its XXH3 digest.
"""

import re
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.table import CommandGroup
from leto.kv.digests import HAS_XXHASH, XXHASH_MISSING, xxh3_64
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.meter import BYTES_PER_WORK_UNIT
from leto.kv.storage.paged_string import (
    STRING_TYPES,
    String,
    is_equal,
    iter_parts,
)
from leto.resp import Reply, Request

command = CommandGroup("string", level=4)

VALUE_CONDITIONS: Final = (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE")

_DIGEST: Final = re.compile(rb"[0-9A-Fa-f]{16}")
_DIGEST_CONDITIONS: Final = (b"IFDEQ", b"IFDNE")
_NEGATED_CONDITIONS: Final = (b"IFNE", b"IFDNE")


@attrs.frozen
class ValueCondition:
    """A condition that a key's current value must meet for a command to take effect."""

    option: bytes  # one of `VALUE_CONDITIONS`
    operand: bytes  # a value or a digest

    def is_met_by(self, keyspace: Keyspace, value: String | None) -> bool:
        """Return whether `value` meets the condition. A missing key meets only IFNE and IFDNE.

        IFEQ and IFNE compare the value with `operand`; IFDEQ and IFDNE compare its XXH3 digest.
        `keyspace` is needed only to record the estimated processor time of hashing.
        """
        if value is None:
            return self.option in _NEGATED_CONDITIONS
        if self.option not in _DIGEST_CONDITIONS:
            return is_equal(value, self.operand) is (self.option == b"IFEQ")
        if not _DIGEST.fullmatch(self.operand):
            raise CommandError(errors.NOT_A_DIGEST)
        if not HAS_XXHASH:
            raise CommandError(XXHASH_MISSING)
        keyspace.charge_work(len(value) // BYTES_PER_WORK_UNIT)
        return (digest_of(value) == self.operand.lower()) is (self.option == b"IFDEQ")


def digest_of(value: String) -> bytes:
    """Return the 64-bit XXH3 digest of a value in hexadecimal, as Redis computes it."""
    hasher = xxh3_64()
    for part in iter_parts(value):
        hasher.update(part)
    return hasher.hexdigest().encode()


@command("DIGEST key", "readonly fast; 8.4.0", "Return the XXH3 digest of a value")
def digest(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    value = keyspace.get_stored_string(arguments[1])
    if value is None:
        return None
    keyspace.charge_work(len(value) // BYTES_PER_WORK_UNIT)
    return digest_of(value) if HAS_XXHASH else XXHASH_MISSING


@command(
    "DELEX key [IFEQ match | IFNE match | IFDEQ digest | IFDNE digest]",
    "write fast; RM delete; 8.4.0",
    "Delete a key if its value meets a condition",
)
def delex(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, *args = arguments
    if not args:
        return int(keyspace.remove(key))
    if len(args) != 2:  # noqa: PLR2004 - a condition and its operand
        return errors.wrong_arity("delex")
    value = keyspace.get(key)
    if value is None:
        return 0
    if not isinstance(value, STRING_TYPES):
        return errors.CONDITION_ON_NON_STRING
    condition = ValueCondition(args[0].upper(), args[1])
    if condition.option not in VALUE_CONDITIONS:
        return errors.NO_SUCH_CONDITION
    is_met = condition.is_met_by(keyspace, value)
    return int(is_met and keyspace.remove(key))
