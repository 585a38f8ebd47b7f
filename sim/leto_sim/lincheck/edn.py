"""A reader for EDN, the format of Jepsen's histories (https://github.com/edn-format/edn).

Values become JSON-like: maps are dicts; vectors, lists and sets are lists; characters, symbols and
keywords (without the colon) are strings. Tags, as in `#inst "..."` or `#jepsen.history.Op{...}`,
are ignored.
"""

import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Final, TypeAlias

Edn: TypeAlias = "bool | int | Decimal | str | list[Edn] | dict[Edn, Edn] | None"

_BLANK: Final = r"(?:[\s,]|;[^\n]*+)*+"  # whitespace, commas and comments
_TOKEN: Final = re.compile(
    _BLANK
    + r"""
        (?:(?P<text>"(?:[^"\\]|\\.)*")
        |(?P<character>\\(?:[a-zA-Z]+|.))
        |(?P<discard>\#_)
        |(?P<open>\#?\{|\[|\()
        |(?P<close>[}\])])
        |(?P<word>[^\s,;"{}\[\]()\\]+))""",
    re.VERBOSE | re.DOTALL,
)
_END: Final = re.compile(_BLANK + r"\Z")
_INTEGER: Final = re.compile(r"[+-]?\d+N?")
_DECIMAL: Final = re.compile(r"[+-]?\d+(\.\d*)?([eE][+-]?\d+)?M?")
_CLOSING_BRACKETS: Final = {"{": "}", "#{": "}", "[": "]", "(": ")"}
_LITERALS: Final = {"nil": None, "true": True, "false": False}
_ESCAPED: Final = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}
_CHARACTERS: Final = {"newline": "\n", "return": "\r", "space": " ", "tab": "\t"}


class NotEdn(ValueError):
    """An EDN syntax error. `line` counts from 1."""

    def __init__(self, message: str, line: int) -> None:
        super().__init__(message)
        self.line = line


def read_values(text: str) -> Iterator[Edn]:
    """Yield the top-level values of the text."""
    reader = _Reader(text)
    while reader.peek() is not None:
        yield reader.read_value()


def read_items(text: str) -> Iterator[tuple[int, Edn]]:
    """Yield (line number, value) for each top-level value; a leading vector is flattened."""
    reader = _Reader(text)
    if (first := reader.peek()) and first["open"] in {"[", "("}:
        yield from reader.read_items()
    while reader.peek() is not None:
        yield reader.line, reader.read_value()


class _Reader:
    """A recursive-descent EDN parser with one token of lookahead."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._offset = 0
        self._line_offset = 0  # the offset up to which `_line` has been counted
        self._line = 1
        self._next: re.Match[str] | None = None

    @property
    def line(self) -> int:
        """The line number of the next token."""
        until = self._offset if self._next is None else self._next.start(self._next.lastgroup or 0)
        self._line += self._text.count("\n", self._line_offset, until)
        self._line_offset = until
        return self._line

    def peek(self) -> re.Match[str] | None:
        """Return the next token without consuming it, skipping `#_` forms; None at the end."""
        while self._next is None:
            token = _TOKEN.match(self._text, self._offset)
            if token is None:
                if _END.match(self._text, self._offset):
                    return None
                raise NotEdn(f"{self._text[self._offset :].strip()[:20]!r} is not EDN", self.line)
            self._next = token
            if token["discard"]:
                self._next_token()
                self.read_value()
        return self._next

    def _next_token(self) -> re.Match[str]:
        """Consume and return the next token. Raise `NotEdn` at the end of the text."""
        token = self.peek()
        if token is None:
            raise NotEdn("the file ends in the middle of a value", self.line)
        self._next, self._offset = None, token.end()
        return token

    def read_value(self) -> Edn:
        """Consume and return one value, including any nested values."""
        if (next_token := self.peek()) and next_token["open"]:
            return self._read_collection(next_token["open"])
        token = self._next_token()
        if token["text"] is not None:
            return re.sub(r"\\(u[0-9a-fA-F]{4}|.)", _unescape, token["text"][1:-1], flags=re.DOTALL)
        if token["character"]:
            character_name = token["character"][1:]
            return _CHARACTERS.get(character_name, character_name)
        if token["close"]:
            raise NotEdn(f"{token['close']} has no matching opening bracket", self.line)
        atom = token["word"]
        if atom.startswith("#"):
            return self.read_value()
        try:
            return _parse_atom(atom)
        except ValueError, ArithmeticError:  # `int()` accepts at most 4,300 digits
            raise NotEdn(f"{atom[:20]}... is too large a number", self.line) from None

    def read_items(self) -> Iterator[tuple[int, Edn]]:
        """Consume a bracketed collection, and yield (line number, value) for each element."""
        start_line, opening_bracket = self.line, self._next_token()["open"]
        while (next_token := self.peek()) is None or not next_token["close"]:
            if next_token is None:
                raise NotEdn(f"{opening_bracket} is never closed", start_line)
            yield self.line, self.read_value()
        closing_bracket = self._next_token()["close"]
        if closing_bracket != _CLOSING_BRACKETS[opening_bracket]:
            raise NotEdn(f"{opening_bracket} is closed by {closing_bracket}", self.line)

    def _read_collection(self, opening_bracket: str) -> Edn:
        """Consume a collection: a map becomes a dict, and everything else a list."""
        start_line = self.line
        items = [value for _, value in self.read_items()]
        if opening_bracket != "{":
            return items
        if len(items) % 2:
            raise NotEdn("a map has a key without a value", start_line)
        keys = [str(key) if isinstance(key, list | dict) else key for key in items[::2]]
        return dict(zip(keys, items[1::2], strict=True))


def _unescape(match: re.Match[str]) -> str:
    """Return the character for a matched string escape, such as a newline or a Unicode escape."""
    escaped = match[1]
    if len(escaped) > 1:
        return chr(int(escaped[1:], 16))
    return _ESCAPED.get(escaped, escaped)


def _parse_atom(text: str) -> Edn:
    """Parse a literal, number, keyword or symbol."""
    if text in _LITERALS:
        return _LITERALS[text]
    if _INTEGER.fullmatch(text):
        return int(text.rstrip("N"))
    if _DECIMAL.fullmatch(text):
        return Decimal(text.rstrip("M"))
    return text.removeprefix(":")
