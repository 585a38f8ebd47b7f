"""A parser for the syntax in command declarations, which uses the notation of Redis's manual.

Keywords and symbols are sent literally, and lower-case names stand for values. `[x]` is optional,
`x ...` can be repeated, and `(x | y)` or `[x | y]` is a choice of one alternative.
"""

import re
from collections import deque
from typing import Final

import attrs

_TOKEN: Final = re.compile(r"[\[\]()|]|[^\s\[\]()|]+")
_KIND_BY_NAME: Final = {
    name: kind
    for kind, names in {
        "key": "key key1 key2 newkey source destination",
        "integer": """bit bits client-id count cursor db destination-db entries-added entries-read frequency
            idletime index index1 index2 len limit milliseconds min-match-len ms num-matches numkeys numreplicas
            offset protover rank seconds slot ttl""",
        "double": "height latitude longitude radius score timeout weight width",
        "pattern": "pattern by-pattern get-pattern library-name-pattern",
        "unix-time": "unix-time-seconds unix-time-milliseconds",
    }.items()
    for name in names.split()
}


@attrs.frozen(kw_only=True)
class Argument:
    """An argument of a command, or a group of arguments, as COMMAND DOCS describes it."""

    name: str
    kind: str  # pure-token, block, oneof, or a value type such as key, string or integer
    token: str = ""  # the keyword that precedes the value
    is_optional: bool = False
    is_multiple: bool = False
    parts: tuple[Argument, ...] = ()

    @property
    def min_arg_count(self) -> int:
        """The minimum number of request arguments that this takes; 0 if it is optional."""
        return 0 if self.is_optional else self.arg_count_if_given

    @property
    def arg_count_if_given(self) -> int:
        """The minimum number of request arguments that this takes when it is present."""
        if self.kind == "oneof":
            return min(part.min_arg_count for part in self.parts) + bool(self.token)
        if self.kind == "block":
            return sum(part.min_arg_count for part in self.parts)
        return 1 + (bool(self.token) and self.kind != "pure-token")

    @property
    def has_variable_length(self) -> bool:
        """True if this argument, or any part of it, is optional or repeatable."""
        return (
            self.is_optional
            or self.is_multiple
            or any(part.has_variable_length for part in self.parts)
        )


def parse_syntax(text: str) -> tuple[Argument, ...]:
    """Parse the syntax that follows a command's name in its declaration."""
    return _parse_sequence(deque(_TOKEN.findall(text)))


def arity_of(name: str, arguments: tuple[Argument, ...]) -> int:
    """Return a command's arity, which counts its name. A negative arity is a minimum."""
    minimum = len(name.split("|")) + sum(argument.min_arg_count for argument in arguments)
    return -minimum if any(argument.has_variable_length for argument in arguments) else minimum


def _parse_sequence(tokens: deque[str]) -> tuple[Argument, ...]:
    """Consume and parse arguments up to a closing bracket, a `|` or the end of the tokens.

    A keyword becomes the `token` of the value or choice that follows it. A keyword on its own is a
    `pure-token`.
    """
    arguments: list[Argument] = []
    while tokens and tokens[0] not in {"]", ")", "|"}:
        lexeme = tokens.popleft()
        if lexeme in {"[", "("}:
            argument = attrs.evolve(_parse_alternatives(tokens), is_optional=lexeme == "[")
        elif lexeme.islower():
            argument = Argument(name=lexeme, kind=_KIND_BY_NAME.get(lexeme, "string"))
        elif tokens and tokens[0] == "(":
            tokens.popleft()
            argument = attrs.evolve(_parse_alternatives(tokens), token=lexeme)
        elif tokens and tokens[0].islower():
            argument = attrs.evolve(_parse_sequence(deque([tokens.popleft()]))[0], token=lexeme)
        else:
            argument = Argument(name=lexeme.lower(), kind="pure-token", token=lexeme)
        if tokens and tokens[0] == "...":
            tokens.popleft()
            argument = attrs.evolve(argument, is_multiple=True)
        arguments.append(argument)
    return tuple(arguments)


def _parse_alternatives(tokens: deque[str]) -> Argument:
    """Consume and parse the `|`-separated alternatives in a bracket, and the closing bracket."""
    alternatives = [_combine_arguments(_parse_sequence(tokens), "block")]
    while tokens.popleft() == "|":
        alternatives.append(_combine_arguments(_parse_sequence(tokens), "block"))
    return _combine_arguments(tuple(alternatives), "oneof")


def _combine_arguments(parts: tuple[Argument, ...], kind: str) -> Argument:
    """Wrap several arguments in a `block` or a `oneof`. Return a single argument unchanged."""
    if len(parts) == 1:
        return parts[0]
    return Argument(name="-".join(part.name for part in parts), kind=kind, parts=parts)
