"""Where the keys of a command stand, and what becomes of them: for clients that spread keys.

Responsible for finding them in a request, and for the key specifications in COMMAND INFO. All of it follows
from the command's declaration.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final

import attrs

from leto.resp import MapReply, Reply, Request, SetReply, Simple, parse_integer

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from leto.kv.commands.syntax import Argument
    from leto.kv.commands.table import Command

_READ_ACCESS: Final = "RO access"
_UPDATE_ACCESS: Final = "RW access update"  # nothing more is known
_OVERWRITE_ACCESS: Final = "OW update"


@attrs.frozen(kw_only=True)
class KeySpec:
    """One or more keys that stand together."""

    first: int  # its position, counting the command's name; of a keyword's, where to look for it
    access: str = ""  # Redis's words
    keyword: str = ""  # stands before them
    last: int = 0  # counted from the first, or if negative from the end
    step: int = 1
    limit: int = 0  # only the first of so many equal parts of what follows holds keys
    has_numkeys: bool = False  # at `first` stands how many follow

    def find_keys(self, words: Request, lengths: dict[bytes, int]) -> Request | None:
        """Pick these keys out of a command's words; None if they cannot be there."""
        first = self._index_after_keyword(words, lengths) if self.keyword else self.first
        if self.has_numkeys:
            count = max(parse_integer(words[first]) or 0, 0)
            keys = words[first + 1 : first + 1 + count * self.step : self.step]
            return keys if len(keys) == count else None
        after = len(words) + self.last + 1 if self.last < 0 else first + self.last + 1
        if self.limit:
            after = first + (after - first) // self.limit
        return words[first : after : self.step]

    def _index_after_keyword(self, words: Request, lengths: dict[bytes, int]) -> int:
        """Where the keyword's key stands; of an option that comes twice the last one counts."""
        at, found = self.first, len(words)
        while at < len(words) and (found == len(words) or not self.last):
            word = words[at].upper()
            if word == self.keyword.encode():
                found = at + 1
            at += lengths.get(word, 1)
        return found

    def describe(self) -> Reply:
        """The place as a key specification."""
        start: dict[bytes, Reply] = {b"keyword": self.keyword.encode(), b"startfrom": self.first}
        extent = {b"lastkey": self.last, b"keystep": self.step, b"limit": self.limit}
        return MapReply.of(
            {
                b"flags": _access_flags_reply(self.access),
                b"begin_search": _typed_spec_reply(b"keyword", start)
                if self.keyword
                else _typed_spec_reply(b"index", {b"index": self.first}),
                b"find_keys": _typed_spec_reply(
                    b"keynum", {b"keynumidx": 0, b"firstkey": 1, b"keystep": self.step}
                )
                if self.has_numkeys
                else _typed_spec_reply(b"range", extent),
            }
        )


def build_key_specs(
    name: str, arguments: Sequence[Argument], declared: Sequence[str], *, is_write: bool
) -> tuple[KeySpec, ...]:
    """Where the keys of a command stand, with what is done to each as declared, or as is usual."""
    places = list(_iter_key_specs(name, arguments))
    has_destination = any(argument == "destination" for argument, _ in places)
    usual = _UPDATE_ACCESS if is_write and not has_destination else _READ_ACCESS
    found: list[KeySpec] = []
    for number, (argument, place) in enumerate(places):
        access = _OVERWRITE_ACCESS if argument == "destination" else usual
        if declared:
            access = declared[min(number, len(declared) - 1)]
            access = f"RW {access}" if access[0].islower() else access
        found.append(attrs.evolve(place, access=access))
    return tuple(found)


def _iter_key_specs(name: str, arguments: Sequence[Argument]) -> Iterator[tuple[str, KeySpec]]:
    """List the places, each with the name of its argument."""
    at = len(name.split("|"))
    is_counted = False
    for number, argument in enumerate(arguments):
        behind = sum(other.min_arg_count for other in arguments[number + 1 :])
        for part in (argument, *argument.parts):
            if part.kind == "key" and part.token:
                last, halves = (-1, 2) if part.is_multiple else (0, 0)  # XREAD: as many ids as keys
                yield part.name, KeySpec(first=at, keyword=part.token, last=last, limit=halves)
        if argument.kind == "block" and argument.parts[0].kind == "key":
            step = len(argument.parts)
            if is_counted:
                yield argument.name, KeySpec(first=at - 1, step=step, has_numkeys=True)
            else:
                yield argument.name, KeySpec(first=at, last=-1, step=step)
        elif argument.kind == "key" and is_counted:
            yield argument.name, KeySpec(first=at - 1, has_numkeys=True)
        elif argument.kind == "key" and not argument.token:
            last = -1 - behind if argument.is_multiple else 0
            yield argument.name, KeySpec(first=at, last=last)
        is_counted = argument.name == "numkeys"
        if argument.has_variable_length and not argument.is_multiple:
            continue  # an option: what comes behind is found by its keyword
        at += argument.min_arg_count


def keys_with_flags(command: Command, request: Request) -> list[tuple[bytes, Reply]] | None:
    """The keys of a request, each with what is done to it; None if the request makes no sense."""
    found = keys_with_access(command, request)
    return None if found is None else [(key, _access_flags_reply(access)) for key, access in found]


def keys_with_access(command: Command, request: Request) -> list[tuple[bytes, str]] | None:
    """The keys of a request, each with its access in Redis's words, such as `RW access update`."""
    command = command.subcommand_of(request)
    lengths = _option_lengths(command)
    found: list[tuple[bytes, str]] = []
    for place in command.key_specs:
        keys = place.find_keys(request, lengths)
        if keys is None:
            return None
        found += [(key, _access_of(command, request, place.access)) for key in keys]
    return found


@cache
def _option_lengths(command: Command) -> dict[bytes, int]:
    """How many words each option takes."""
    return {
        argument.token.encode(): argument.arg_count_if_given
        for option in command.arguments
        for argument in (option, *option.parts)
        if argument.token
    }


def _access_of(command: Command, request: Request, access: str) -> str:
    """What a request does to a key, if that depends on its options."""
    if command.name == "set" and b"GET" not in map(bytes.upper, request[3:]):
        return _OVERWRITE_ACCESS
    if command.name == "bitfield" and {b"SET", b"INCRBY"}.isdisjoint(map(bytes.upper, request)):
        return _READ_ACCESS
    return access


def _access_flags_reply(words: str) -> Reply:
    return SetReply(tuple(Simple(word) for word in words.split()))


def _typed_spec_reply(name: bytes, spec: Mapping[bytes, Reply]) -> Reply:
    return MapReply.of({b"type": name, b"spec": MapReply.of(spec)})
