"""Reads EDN, the notation in which Jepsen writes histories (https://github.com/edn-format/edn).

Values are what they are in JSON: maps are dicts, vectors and lists are lists, keywords and symbols
are strings without the colon. Of a tagged value (`#inst "..."`, `#jepsen.history.Op{...}`) it is the
value. Sets are lists, and characters are strings.
"""

import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Final, TypeAlias

Edn: TypeAlias = "bool | int | Decimal | str | list[Edn] | dict[Edn, Edn] | None"

_BLANK: Final = r"(?:[\s,]|;[^\n]*+)*+"  # commas are white space; nothing of a comment is a value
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
    """The text is not EDN. `line` counts from 1."""

    def __init__(self, what: str, line: int) -> None:
        super().__init__(what)
        self.line = line


def read_values(text: str) -> Iterator[Edn]:
    """The values that follow each other in the text."""
    reader = _Reader(text)
    while reader.peek() is not None:
        yield reader.read_value()


def read_items(text: str) -> Iterator[tuple[int, Edn]]:
    """The values of the text, each with its first line; if a vector comes first, its items."""
    reader = _Reader(text)
    if (first := reader.peek()) and first["open"] in {"[", "("}:
        yield from reader.read_items()
    while reader.peek() is not None:
        yield reader.line, reader.read_value()


class _Reader:
    def __init__(self, text: str) -> None:
        self._text = text
        self._offset = 0
        self._line_offset = 0  # up to where lines are counted
        self._line = 1
        self._next: re.Match[str] | None = None

    @property
    def line(self) -> int:
        """The line of what comes next."""
        until = self._offset if self._next is None else self._next.start(self._next.lastgroup or 0)
        self._line += self._text.count("\n", self._line_offset, until)
        self._line_offset = until
        return self._line

    def peek(self) -> re.Match[str] | None:
        """What comes next, and not to be discarded; None at the end."""
        while self._next is None:
            found = _TOKEN.match(self._text, self._offset)
            if found is None:
                if _END.match(self._text, self._offset):
                    return None
                raise NotEdn(f"{self._text[self._offset :].strip()[:20]!r} is not EDN", self.line)
            self._next = found
            if found["discard"]:
                self._next_token()
                self.read_value()
        return self._next

    def _next_token(self) -> re.Match[str]:
        found = self.peek()
        if found is None:
            raise NotEdn("the file ends in the middle of a value", self.line)
        self._next, self._offset = None, found.end()
        return found

    def read_value(self) -> Edn:
        if (following := self.peek()) and following["open"]:
            return self._read_collection(following["open"])
        token = self._next_token()
        if token["text"] is not None:
            return re.sub(r"\\(u[0-9a-fA-F]{4}|.)", _unescape, token["text"][1:-1], flags=re.DOTALL)
        if token["character"]:
            name = token["character"][1:]
            return _CHARACTERS.get(name, name)
        if token["close"]:
            raise NotEdn(f"{token['close']} closes nothing", self.line)
        word = token["word"]
        if word.startswith("#"):
            return self.read_value()
        try:
            return _parse_atom(word)
        except (ValueError, ArithmeticError):  # Python reads 4,300 digits
            raise NotEdn(f"{word[:20]}... is too large a number", self.line) from None

    def read_items(self) -> Iterator[tuple[int, Edn]]:
        """What stands between the bracket that comes next and its counterpart, with the lines."""
        began, opened = self.line, self._next_token()["open"]
        while (following := self.peek()) is None or not following["close"]:
            if following is None:
                raise NotEdn(f"{opened} is never closed", began)
            yield self.line, self.read_value()
        closed = self._next_token()["close"]
        if closed != _CLOSING_BRACKETS[opened]:
            raise NotEdn(f"{opened} is closed by {closed}", self.line)

    def _read_collection(self, opened: str) -> Edn:
        began = self.line
        items = [value for _, value in self.read_items()]
        if opened != "{":
            return items
        if len(items) % 2:
            raise NotEdn("a map has a key without a value", began)
        keys = [str(key) if isinstance(key, list | dict) else key for key in items[::2]]
        return dict(zip(keys, items[1::2], strict=True))


def _unescape(found: re.Match[str]) -> str:
    escaped = found[1]
    if len(escaped) > 1:
        return chr(int(escaped[1:], 16))
    return _ESCAPED.get(escaped, escaped)


def _parse_atom(word: str) -> Edn:
    if word in _LITERALS:
        return _LITERALS[word]
    if _INTEGER.fullmatch(word):
        return int(word.rstrip("N"))
    if _DECIMAL.fullmatch(word):
        return Decimal(word.rstrip("M"))
    return word.removeprefix(":")
