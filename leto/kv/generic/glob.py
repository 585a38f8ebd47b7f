r"""Redis's glob-style patterns (`stringmatchlen`), as used by KEYS and SCAN.

`*` matches any bytes, `?` one byte, `[a-z]` one byte in a class, `[^a-z]` one byte outside it, and
`\x` the byte x. Edge cases also follow Redis: an unclosed class ends with the pattern, a trailing
backslash matches itself, and a range may be reversed. Only the empty pattern matches the empty key,
except that `filter_by_glob` returns all keys for a lone `*`.

Patterns come from clients, so compiling takes time in proportion to the pattern, and matching in
proportion to the key. Regular expressions offer neither: they are slow to compile, and backtrack.
A pattern of only text and stars is matched with substring searches. Any other is matched by
simulating its automaton in the bits of an integer (the Shift-And algorithm).
"""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache, partial
from operator import methodcaller
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.storage.meter import ResourceMeter
from leto.resp import ErrorReply

PATTERN_BYTES_MAX: Final = 4096
"""The longest pattern that commands accept."""

PATTERNS_BYTES_MAX: Final = 512 * 1024
"""The limit on the total length of the patterns in one command."""

COMPILE_WORK_PER_BYTE: Final = 10
"""The units of work (see `ResourceMeter`) for compiling one byte of a pattern."""

COST_PER_WORK_UNIT: Final = 50
"""The `Glob.cost_per_byte` that equals one unit of work."""

_BYTE_VALUES: Final = 256
_ALL_BYTES: Final = (1 << _BYTE_VALUES) - 1  # a set of byte values has one bit for each
_PREFIX: Final = re.compile(rb"[^*?\[\\]*")
_NEEDS_AUTOMATON: Final = re.compile(rb"[?\[\\]")
_TOKEN: Final = re.compile(rb"\*+|\[\^?(?:\\.|[^\]]-.|[^\]])*\]?|\\?.", re.DOTALL)
_CLASS_ITEM: Final = re.compile(rb"\\.|[^\]]-.|[^\]]", re.DOTALL)

_AUTOMATON_COST: Final = 128  # in `Glob.cost_per_byte`
_OBJECT_BYTES: Final = 64  # about the memory of a small Python object and a reference to it


@attrs.frozen
class Glob:
    """A compiled pattern.

    Attributes:
        matches: Returns whether a key matches.
        prefix: The text with which every matching key starts.
        cost_per_byte: About how many nanoseconds `matches` may take for each byte of the key.
        size_bytes: An estimate of the memory that this object uses.
    """

    matches: Callable[[bytes], bool]
    prefix: bytes
    cost_per_byte: int
    size_bytes: int


def check_patterns(patterns: Sequence[bytes]) -> ErrorReply | None:
    """Return an error if one of a command's patterns is too long, or all of them together."""
    lengths = list(map(len, patterns))
    if max(lengths) > PATTERN_BYTES_MAX:
        return errors.PATTERN_TOO_LONG
    return errors.PATTERNS_TOO_LONG if sum(lengths) > PATTERNS_BYTES_MAX else None


def filter_by_glob(pattern: bytes, keys: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the keys that match a glob pattern. A pattern that is too long matches nothing."""
    if pattern == b"*":
        return tuple(keys)
    if len(pattern) > PATTERN_BYTES_MAX:
        return ()
    return tuple(filter(compile_glob(pattern).matches, keys))


def filter_and_charge(
    meter: ResourceMeter, pattern: bytes, keys: Collection[bytes]
) -> tuple[bytes, ...]:
    """Return the keys that match a glob pattern, and report the estimated CPU time to `meter`.

    The meter adds up the work of commands, and the server pauses to serve other clients when the
    total is high enough; `count_work_towards_pause` brings that pause forward. The estimate covers
    compiling the pattern and matching every byte of the keys. A pattern that is too long matches
    nothing.
    """
    if len(pattern) <= PATTERN_BYTES_MAX:
        match_ns_per_byte = compile_glob(pattern).cost_per_byte
        match_ns = match_ns_per_byte * sum(map(len, keys)) if match_ns_per_byte else 0
        meter.count_work_towards_pause(
            COMPILE_WORK_PER_BYTE * len(pattern) + match_ns // COST_PER_WORK_UNIT
        )
    return filter_by_glob(pattern, keys)


@lru_cache(maxsize=64)
def compile_glob(pattern: bytes) -> Glob:
    """Compile a glob pattern, choosing the fastest matcher that supports it.

    The matchers are equality, a prefix test, substring searches for a pattern of only text and
    stars, and an automaton. The third argument of `Glob` estimates the matcher's nanoseconds per
    byte of a key.
    """
    prefix_match = _PREFIX.match(pattern)
    assert prefix_match is not None, "the prefix may be empty"
    prefix, rest = prefix_match[0], pattern[prefix_match.end() :]
    size_bytes = 8 * _OBJECT_BYTES + 2 * len(pattern)
    if not rest:
        return Glob(pattern.__eq__, prefix, 0, size_bytes)
    if prefix and rest == b"*":
        return Glob(methodcaller("startswith", prefix), prefix, 0, size_bytes)
    if _NEEDS_AUTOMATON.search(rest) is None:
        *parts, suffix = rest.split(b"*")
        middle = list(filter(None, parts))
        matches = partial(_match_texts, prefix, middle, suffix)
        return Glob(matches, prefix, int(bool(middle)), size_bytes + len(middle) * _OBJECT_BYTES)
    automaton = _Automaton(prefix, _TOKEN.findall(rest))
    return Glob(automaton.matches, prefix, _AUTOMATON_COST, size_bytes + automaton.size_bytes)


def _match_texts(prefix: bytes, middle: list[bytes], suffix: bytes, key: bytes) -> bool:
    """Return whether `key` matches the pattern `prefix*middle[0]*middle[1]*...*suffix`.

    Each middle text is matched at its first occurrence, which leaves the most space for the others.
    As in Redis, the empty key does not match.
    """
    if not (key and key.startswith(prefix) and key.endswith(suffix)):
        return False
    start, end = len(prefix), len(key) - len(suffix)
    for text in middle:
        start = key.find(text, start, end)
        if start < 0:
            return False
        start += len(text)
    return start <= end


class _Automaton:
    """The nondeterministic automaton for what follows a pattern's prefix.

    Each token other than a star consumes one byte. Bit `i` of a state is set if the bytes so far
    can match the first `i` such tokens.
    """

    def __init__(self, prefix: bytes, tokens: Iterable[bytes]) -> None:
        """Build the bit masks for `tokens`, the parts of the pattern after its literal `prefix`.

        A token is a star, or matches one byte: `?`, a class such as `[a-z]`, or a literal. Each
        one-byte token gets the next bit of the state, and `_final` is the bit that means a complete
        match.
        """
        self._prefix = prefix
        self._stars = 0  # the bits that stay set, because a star follows their token
        bits_by_token: dict[bytes, int] = {}
        bit = 1
        for token in tokens:
            if token.startswith(b"*"):
                self._stars |= bit
            else:
                bits_by_token[token] = bits_by_token.get(token, 0) | bit
                bit <<= 1
        self._final = bit
        # For each byte value, the bits of the tokens that accept it.
        self._masks = _masks_by_byte(bits_by_token)
        mask_bytes = _OBJECT_BYTES + bit.bit_length() // 7
        self.size_bytes = 8 * _BYTE_VALUES + len(set(self._masks)) * mask_bytes

    def matches(self, key: bytes) -> bool:
        """Return whether the key matches the pattern.

        This is the Shift-And algorithm: bit `i` of `state` is set if the bytes so far can match the
        first `i` one-byte tokens. A set bit moves up if its token accepts the byte, and also stays
        set where the pattern has a star. `_final` is the bit for a complete match.
        """
        if not key.startswith(self._prefix):
            return False
        masks, stars, state = self._masks, self._stars, 1
        accepts_any_rest = self._final & stars
        for byte in key[len(self._prefix) :]:
            state = ((state & masks[byte]) << 1) | (state & stars)
            if not state or state & accepts_any_rest:
                break
        return state >= self._final


def _masks_by_byte(bits_by_token: dict[bytes, int]) -> list[int]:
    """Return, for each byte value, a bit mask of the pattern's tokens that accept that byte.

    `bits_by_token` maps each token, such as `?` or `[a-z]`, to a mask with one bit for each of its
    occurrences in the pattern. Only the edges of each range of accepted bytes are visited, so a
    wide class takes no longer than a single byte.
    """
    toggles: dict[int, int] = {}  # by byte value, the bits that differ from the previous value's
    for token, bits in bits_by_token.items():
        accepted = _accepted_bytes(token)
        range_edges = accepted ^ (accepted << 1)
        while range_edges:
            value = range_edges.bit_length() - 1
            toggles[value] = toggles.get(value, 0) ^ bits
            range_edges ^= 1 << value
    masks: list[int] = []
    mask = 0
    for value in sorted(toggles):
        masks += [mask] * (value - len(masks))
        mask ^= toggles[value]
    return masks + [0] * (_BYTE_VALUES - len(masks))


def _accepted_bytes(token: bytes) -> int:
    """Return the set of byte values that a `?`, a class, or a plain or escaped byte accepts.

    The set is an integer in which bit `b` is set if the byte `b` is accepted.
    """
    if token == b"?":
        return _ALL_BYTES
    if not token.startswith(b"["):
        return 1 << token[-1]
    is_negated = token.startswith(b"[^")
    accepted = 0
    for item in dict.fromkeys(_CLASS_ITEM.findall(token, 1 + is_negated)):
        first, last = item[-1 if item.startswith(b"\\") else 0], item[-1]
        accepted |= (2 << max(first, last)) - (1 << min(first, last))
    return accepted ^ _ALL_BYTES if is_negated else accepted
