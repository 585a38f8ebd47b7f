"""LCS: the longest common subsequence of two strings.

If there are several, the result is the one that Redis returns.

In the usual dynamic programming table, each cell is equal to its left neighbour or one greater. A
row is therefore stored as one integer, with a bit for each byte of the second string, and computed
all at once (Hyyrö, *Bit-parallel LCS-length computation revisited*, 2004). Python then needs 10 ms
for what would take 10 s cell by cell.
"""

from collections.abc import Iterator
from typing import Final, TypeAlias

from leto.kv import errors
from leto.kv.commands.options import read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.paged_string import (
    STRING_TYPES,
    read_range,
)
from leto.kv.types.strings import VALUE_BYTES_MAX
from leto.resp import MapReply, Reply, Request

command = CommandGroup("string")

_CELL_BYTES: Final = 4  # Redis's cell size; it limits its table to the maximum size of a value
_BYTES_MAX: Final = 50_000  # for both strings together: about 50 ms
_WORK_PER_BYTE: Final = 20
_CELLS_PER_BYTE: Final = 7  # Python stores 30 bits in 4 bytes

_Match: TypeAlias = tuple[int, int, int]
"""A common substring: its start in the first string, its start in the second, and its length."""


@command(
    "LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
    "readonly; 7.0.0",
    "Find the longest common subsequence of two values",
    differs="Refuses two values of more than 50,000 bytes in total.",
)
def lcs(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    """Return the longest common subsequence, its length (LEN), or its matching ranges (IDX).

    `cells` is the size of the dynamic programming table. Its memory is reserved, and the estimated
    processor time is recorded (`charge_work`), before it is computed.
    """
    first, second = [keyspace.get(key) or b"" for key in arguments[1:3]]
    if not isinstance(first, STRING_TYPES) or not isinstance(second, STRING_TYPES):
        return errors.NOT_STRINGS
    options = read_options(arguments)
    if "LEN" in options and "IDX" in options:
        return errors.LEN_WITH_IDX
    cells = (len(first) + 1) * (len(second) + 1)
    if cells * _CELL_BYTES > VALUE_BYTES_MAX or len(first) + len(second) > _BYTES_MAX:
        return errors.LCS_TOO_LARGE
    first, second = read_range(first, 0, len(first)), read_range(second, 0, len(second))
    keyspace.meter.reserve_temporary(cells // _CELLS_PER_BYTE)
    keyspace.charge_work(_WORK_PER_BYTE * (len(first) + len(second)))
    matches = list(_find_matches(first, second))
    length = sum([match[2] for match in matches])
    if "LEN" in options:
        return length
    if "IDX" in options:
        length_min, with_length = options.get_int("MINMATCHLEN", 0), "WITHMATCHLEN" in options
        long_matches = [match for match in matches if match[2] >= length_min]
        match_replies = [_match_reply(match, with_length=with_length) for match in long_matches]
        return MapReply.of({b"matches": tuple(match_replies), b"len": length})
    return b"".join([first[start : start + size] for start, _, size in reversed(matches)])


def _match_reply(match: _Match, *, with_length: bool) -> Reply:
    """Format a match for LCS IDX: its inclusive range in each string, and maybe its length."""
    first_start, second_start, length = match
    first_range = first_start, first_start + length - 1
    second_range = second_start, second_start + length - 1
    return (first_range, second_range, length) if with_length else (first_range, second_range)


def _find_matches(first: bytes, second: bytes) -> Iterator[_Match]:
    """Backtrack through the LCS table, and yield the matching substrings from last to first.

    Each is (start in `first`, start in `second`, length). `rows` has an integer for each byte of
    `first`, in which bit j is 1 if byte j of `second` does not lengthen the subsequence.
    """
    rows = _compute_rows(first, second)
    first_end, second_end = len(first), len(second)
    while first_end and second_end:
        length = 0
        while (
            length < min(first_end, second_end)
            and first[first_end - length - 1] == second[second_end - length - 1]
        ):
            length += 1
        if length:
            first_end -= length
            second_end -= length
            yield first_end, second_end, length
        elif rows[first_end - 1] >> (second_end - 1) & 1:
            second_end -= 1
        else:  # the subsequence would be shorter without this byte of the second string
            first_end -= 1


def _compute_rows(first: bytes, second: bytes) -> list[int]:
    """Compute the bit-parallel LCS table (Hyyrö, 2004), with one row for each byte of `first`.

    Bit j of a row is 0 if including byte j of `second` makes the subsequence longer. In
    `position_masks[byte]`, bit j is 1 if `second[j]` equals that byte.
    """
    reversed_second = second[::-1]
    position_masks = {
        byte: int(b"0" + reversed_second.translate(b"0" * byte + b"1" + b"0" * (255 - byte)), 2)
        for byte in dict.fromkeys(first)
    }
    all_ones = (1 << len(second)) - 1
    row, rows = all_ones, []
    for byte in first:
        matched = row & position_masks[byte]
        row = ((row + matched) | (row - matched)) & all_ones
        rows.append(row)
    return rows
