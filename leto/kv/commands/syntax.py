"""What follows a command's name: read from how its declaration writes it, as manuals do.

Responsible for the syntax alone. In capitals, and in signs, stands what is sent as it is; `[x]` may be left
out, `x ...` may come again, and of `(x | y)` or `[x | y]` one is sent.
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
    """One argument, or several that belong together, in the terms of COMMAND DOCS."""

    name: str
    kind: str  # pure-token, block or oneof, or what it is: a key, a string, an integer
    token: str = ""  # is sent before it
    is_optional: bool = False
    is_multiple: bool = False
    parts: tuple["Argument", ...] = ()

    @property
    def min_arg_count(self) -> int:
        """How many words it takes, at least."""
        return 0 if self.is_optional else self.arg_count_if_given

    @property
    def arg_count_if_given(self) -> int:
        """How many words the argument takes at least, if it is given."""
        if self.kind == "oneof":
            return min(part.min_arg_count for part in self.parts) + bool(self.token)
        if self.kind == "block":
            return sum(part.min_arg_count for part in self.parts)
        return 1 + (bool(self.token) and self.kind != "pure-token")

    @property
    def has_variable_length(self) -> bool:
        """Whether it may take more."""
        return (
            self.is_optional
            or self.is_multiple
            or any(part.has_variable_length for part in self.parts)
        )


def parse_syntax(text: str) -> tuple[Argument, ...]:
    """Read what follows a name."""
    return _parse_sequence(deque(_TOKEN.findall(text)))


def arity_of(name: str, arguments: tuple[Argument, ...]) -> int:
    """How many words a request has, with the name; negative: at least so many."""
    least = len(name.split("|")) + sum(argument.min_arg_count for argument in arguments)
    return -least if any(argument.has_variable_length for argument in arguments) else least


def _parse_sequence(words: deque[str]) -> tuple[Argument, ...]:
    """Read arguments up to the end of their bracket, or of an alternative."""
    found: list[Argument] = []
    while words and words[0] not in {"]", ")", "|"}:
        word = words.popleft()
        if word in {"[", "("}:
            argument = attrs.evolve(_parse_alternatives(words), is_optional=word == "[")
        elif word.islower():
            argument = Argument(name=word, kind=_KIND_BY_NAME.get(word, "string"))
        elif words and words[0] == "(":
            words.popleft()
            argument = attrs.evolve(_parse_alternatives(words), token=word)
        elif words and words[0].islower():
            argument = attrs.evolve(_parse_sequence(deque([words.popleft()]))[0], token=word)
        else:
            argument = Argument(name=word.lower(), kind="pure-token", token=word)
        if words and words[0] == "...":
            words.popleft()
            argument = attrs.evolve(argument, is_multiple=True)
        found.append(argument)
    return tuple(found)


def _parse_alternatives(words: deque[str]) -> Argument:
    """Read what stands in a bracket, and its end."""
    found = [_combine_arguments(_parse_sequence(words), "block")]
    while words.popleft() == "|":
        found.append(_combine_arguments(_parse_sequence(words), "block"))
    return _combine_arguments(tuple(found), "oneof")


def _combine_arguments(parts: tuple[Argument, ...], kind: str) -> Argument:
    if len(parts) == 1:
        return parts[0]
    return Argument(name="-".join(part.name for part in parts), kind=kind, parts=parts)
