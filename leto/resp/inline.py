r"""Inline commands: requests that are typed as a line of text into a raw connection.

A line is split into arguments by the rules of `sdssplitargs` in Redis:

- Whitespace separates arguments.
- A quote may open anywhere in an argument. The closing quote ends the argument, so it must be
  followed by whitespace or the end of the line.
- `"..."` supports the escapes `\n \r \t \b \a \xHH`. Any other escaped byte stands for itself.
- `'...'` supports only `\'`.

The request parser finds the end of the line and limits its length.
"""

import re
from typing import Final

# Matches whitespace, then unquoted bytes, then an optional quoted part that is followed by
# whitespace or the end of the line. All repetitions are possessive, so no input causes
# backtracking.
_ARGUMENT: Final = re.compile(
    rb"""[ \t\n\v\f\r]*+
        ([^ \t\n\r"']*+)
        (?: "((?: [^"\\] | \\. )*+)" (?= [ \t\n\v\f\r] | \Z )
          | '((?: [^'\\] | \\'?+ )*+)' (?= [ \t\n\v\f\r] | \Z )
        )?""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(rb"\\(?: x([0-9a-fA-F]{2}) | (.) )", re.VERBOSE | re.DOTALL)
_NAMED_ESCAPES: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_inline(line: bytes) -> tuple[bytes, ...] | None:
    """Split a line into arguments. Return None if its quotes are unbalanced.

    `_ARGUMENT` matches leading whitespace and one argument, which starts at group 1. It stops
    before a quote that is not closed properly.
    """
    arguments: list[bytes] = []
    offset = 0
    while (match := _ARGUMENT.match(line, offset)) and match.start(1) < len(line):
        offset = match.end()
        if line[offset : offset + 1] in {b'"', b"'"}:
            return None
        arguments.append(_read_argument(match))
    return tuple(arguments)


def _read_argument(match: re.Match[bytes]) -> bytes:
    """Return the argument that `_ARGUMENT` matched, with quotes and escapes resolved."""
    unquoted, double_quoted, single_quoted = match.groups()
    if double_quoted is not None:
        return bytes(unquoted) + _ESCAPE.sub(_read_escape, double_quoted)
    if single_quoted is not None:
        return bytes(unquoted) + single_quoted.replace(b"\\'", b"'")
    return bytes(unquoted)


def _read_escape(match: re.Match[bytes]) -> bytes:
    """Return the byte that a hexadecimal or single-character escape stands for."""
    hex_digits, character = match.groups()
    return (
        bytes.fromhex(hex_digits.decode())
        if hex_digits is not None
        else _NAMED_ESCAPES.get(character, character)
    )
