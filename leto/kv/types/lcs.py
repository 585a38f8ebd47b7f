"""LCS: the longest common subsequence of two strings.

Responsible for finding the one that Redis finds, where there are several.

The usual table says for each pair of prefixes how long their subsequence is, and each length is
that of its left neighbour or one more. So a row of it is kept as one integer, a bit a byte of the
second string, and all bits are computed at once (Hyyrö, *Bit-parallel LCS-length computation
revisited*, 2004): Python does in 10 ms what would take it 10 s number by number.
"""

from collections.abc import Iterator
from typing import Final, TypeAlias

from leto.kv import errors
from leto.kv.commands.options import read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.strings import VALUE_BYTES_MAX
from leto.resp import MapReply, Reply, Request

command = CommandGroup("string")

_CELL_BYTES: Final = 4  # of Redis's table, which may occupy as much as a value
_BYTES_MAX: Final = 50_000  # of both strings: 50 ms

_Match: TypeAlias = tuple[int, int, int]
"""Where a common part begins in the first string and in the second, and how long it is."""


@command(
    "LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
    "readonly; 7.0.0",
    "Find the longest common subsequence of two values",
    differs="Refuses two values of more than 50,000 bytes in total.",
)
def lcs(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    first, second = [keyspace.get(key) or b"" for key in arguments[1:3]]
    if not isinstance(first, bytes) or not isinstance(second, bytes):
        return errors.NOT_STRINGS
    options = read_options(arguments)
    if "LEN" in options and "IDX" in options:
        return errors.LEN_WITH_IDX
    cells = (len(first) + 1) * (len(second) + 1)
    if cells * _CELL_BYTES > VALUE_BYTES_MAX or len(first) + len(second) > _BYTES_MAX:
        return errors.LCS_TOO_LARGE
    matches = list(_find_matches(first, second))
    length = sum([match[2] for match in matches])
    if "LEN" in options:
        return length
    if "IDX" in options:
        length_min, with_length = options.get_int("MINMATCHLEN", 0), "WITHMATCHLEN" in options
        listed = [match for match in matches if match[2] >= length_min]
        shown = [_match_reply(match, with_length=with_length) for match in listed]
        return MapReply.of({b"matches": tuple(shown), b"len": length})
    return b"".join([first[start : start + size] for start, _, size in reversed(matches)])


def _match_reply(match: _Match, *, with_length: bool) -> Reply:
    first_start, second_start, length = match
    first = first_start, first_start + length - 1
    second = second_start, second_start + length - 1
    return (first, second, length) if with_length else (first, second)


def _find_matches(first: bytes, second: bytes) -> Iterator[_Match]:
    """List the parts that make the subsequence, the last one first."""
    rows = _compute_rows(first, second)
    at, other = len(first), len(second)
    while at and other:
        length = 0
        while length < min(at, other) and first[at - length - 1] == second[other - length - 1]:
            length += 1
        if length:
            at -= length
            other -= length
            yield at, other, length
        elif rows[at - 1] >> (other - 1) & 1:
            other -= 1
        else:  # it is longer with this byte of the second string than without
            at -= 1


def _compute_rows(first: bytes, second: bytes) -> list[int]:
    """Return a row for each byte of the first string, with a 0 where a length is one more."""
    backwards = second[::-1]
    places = {
        byte: int(b"0" + backwards.translate(b"0" * byte + b"1" + b"0" * (255 - byte)), 2)
        for byte in dict.fromkeys(first)
    }
    everywhere = (1 << len(second)) - 1
    row, rows = everywhere, []
    for byte in first:
        common = row & places[byte]
        row = ((row + common) | (row - common)) & everywhere
        rows.append(row)
    return rows
