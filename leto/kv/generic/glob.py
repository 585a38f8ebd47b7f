r"""Redis's glob-style patterns (`stringmatchlen`), as used by KEYS and SCAN.

`*` matches any bytes, `?` one byte, `[a-z]` one byte in a class, `[^a-z]` one byte outside it, and
`\x` the byte x. Edge cases also follow Redis: an unclosed class ends with the pattern, a trailing
backslash matches itself, and a range may be reversed. Only the empty pattern matches the empty key,
except that `filter_by_glob` returns all keys for a lone `*`.

A pattern is compiled to a regular expression in which each `*` commits to the first match of the
text after it (an atomic group). That is always correct for globs, and prevents exponential
backtracking.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, TypeAlias

PATTERN_BYTES_MAX: Final = 4096
"""The longest pattern that commands accept. Compiling one of this length takes up to 40 ms."""

_STAR: Final = ord("*")
_ANY: Final = ord("?")
_CLASS: Final = ord("[")
_CLASS_END: Final = ord("]")
_ESCAPE: Final = ord("\\")
_LITERAL: Final = re.compile(rb"[^*?\[\\]+")

_RegexAndOffset: TypeAlias = tuple[bytes, int]
"""A regular expression that matches one byte, and the offset of the rest of the pattern."""


def filter_by_glob(pattern: bytes, keys: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the keys that match a glob pattern. A pattern that is too long matches nothing."""
    if pattern == b"*":
        return tuple(keys)
    if len(pattern) > PATTERN_BYTES_MAX:
        return ()
    return tuple(filter(compile_glob(pattern).fullmatch, keys))


@lru_cache(maxsize=64)
def compile_glob(pattern: bytes) -> re.Pattern[bytes]:
    """Compile a glob pattern to a regular expression, to be used with `fullmatch`."""
    segments: list[list[bytes]] = [[]]  # the expressions between the stars
    offset = 0
    while offset < len(pattern):
        if pattern[offset] == _STAR:
            segments.append([])
            offset += 1
            continue
        literal = _LITERAL.match(pattern, offset)
        if literal is not None:
            segments[-1].append(re.escape(literal[0]))
            offset = literal.end()
            continue
        byte_regex, offset = _translate_one(pattern, offset)
        segments[-1].append(byte_regex)
    first, *others = [b"".join(segment) for segment in segments]
    if pattern:
        first = b"(?=.)" + first
    if not others:
        return re.compile(first, re.DOTALL)
    middle = b"".join([b"(?>.*?%b)" % segment for segment in others[:-1] if segment])
    return re.compile(b"%b%b.*%b" % (first, middle, others[-1]), re.DOTALL)


def _translate_one(pattern: bytes, offset: int) -> _RegexAndOffset:
    """Translate the `?`, class or escaped byte at this offset into a regular expression."""
    byte = pattern[offset]
    if byte == _ANY:
        return b".", offset + 1
    if byte == _CLASS:
        return _translate_class(pattern, offset + 1)
    if byte == _ESCAPE and offset + 1 < len(pattern):
        offset += 1
    return re.escape(pattern[offset : offset + 1]), offset + 1


def _translate_class(pattern: bytes, offset: int) -> _RegexAndOffset:
    """Translate the character class that starts at this offset, just after its `[`."""
    negated = pattern[offset : offset + 1] == b"^"
    offset += negated
    ranges: list[bytes] = []
    while offset < len(pattern) and pattern[offset] != _CLASS_END:
        low = high = pattern[offset]
        if low == _ESCAPE and offset + 1 < len(pattern):
            low = high = pattern[offset + 1]
            offset += 2
        elif pattern[offset + 1 : offset + 2] == b"-" and offset + 2 < len(pattern):
            low, high = sorted((low, pattern[offset + 2]))
            offset += 3
        else:
            offset += 1
        ranges.append(b"\\x%02x-\\x%02x" % (low, high))
    if not ranges:
        return b"." if negated else b"(?!)", offset + 1
    return b"[%b%b]" % (b"^" * negated, b"".join(ranges)), offset + 1
