"""The options of a request, read as the syntax of its command has them.

Responsible for which words are options, for their values, and for the first mistake among them: so clients
are told of the one that Redis finds.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, lru_cache
from typing import Final, TypeAlias, overload

import attrs

from leto.kv import errors
from leto.kv.commands.syntax import Argument
from leto.kv.commands.table import Command, get_validated_command
from leto.kv.errors import CommandError, required
from leto.resp import INTEGER_MAX, ErrorReply, Request, parse_integer

NumberParser: TypeAlias = Callable[[bytes], int]


class Options:
    """What a request says behind the words that it must have; of an option that comes twice the last counts."""

    __slots__ = ("_numbers", "_values")

    def __init__(self) -> None:
        self._values: dict[str, list[Request]] = {}
        self._numbers: dict[str, int] = {}

    def add(self, name: str, values: Request) -> None:
        """Take in an option."""
        self._values.setdefault(name, []).append(values)

    def add_number(self, name: str, number: int) -> None:
        """Take in the number of an option; of several the last one is named for its argument."""
        self._numbers[name] = number

    def resolve_conflicts(self, rivals: Iterable[str], *, last_wins: bool) -> bool:
        """Tell if none of these was given; or drop them, so that none was."""
        given = [
            other_cluster_id for other_cluster_id in rivals if other_cluster_id in self._values
        ]
        for other_cluster_id in given if last_wins else ():
            del self._values[other_cluster_id]
        return last_wins or not given

    def __contains__(self, name: str) -> bool:
        """Tell if an option was given."""
        return name in self._values

    def __iter__(self) -> Iterator[str]:
        """List the options that were given, as they first came."""
        return iter(self._values)

    def get_int(self, name: str, default: int) -> int:
        """The number that an option has."""
        return self._numbers.get(name, default)

    @overload
    def get_bytes(self, name: str) -> bytes | None: ...
    @overload
    def get_bytes(self, name: str, default: bytes) -> bytes: ...
    def get_bytes(self, name: str, default: bytes | None = None) -> bytes | None:
        """The word behind an option, which may be an empty one."""
        return self._values[name][-1][0] if name in self._values else default

    def get_all(self, name: str) -> list[bytes]:
        """The words behind an option that may come again."""
        return [values[0] for values in self._values.get(name, ())]


def read_integer(text: bytes) -> int:
    """Read any integer."""
    return required(parse_integer(text), errors.NOT_AN_INTEGER)


def read_at_least(text: bytes, least: int, too_small: ErrorReply) -> int:
    """Read an integer that is at least `least`. A text that is not an integer gets the usual error."""
    number = required(parse_integer(text), errors.NOT_AN_INTEGER)
    if number < least:
        raise CommandError(too_small)
    return number


def read_count(text: bytes, least: int, refusal: ErrorReply, greatest: int = INTEGER_MAX) -> int:
    """Read an integer from `least` to `greatest`. Any other text gets the error `refusal`."""
    number = parse_integer(text)
    if number is None or not least <= number <= greatest:
        raise CommandError(refusal)
    return number


def at_least_parser(least: int, too_small: ErrorReply) -> NumberParser:
    """Return `read_at_least` for an option of `read_options`."""
    return lambda text: read_at_least(text, least, too_small)


def count_parser(least: int, refusal: ErrorReply, greatest: int = INTEGER_MAX) -> NumberParser:
    """Return `read_count` for an option of `read_options`."""
    return lambda text: read_count(text, least, refusal, greatest)


def read_options(request: Request, **read: NumberParser) -> Options:
    """Read the options of a request.

    Args:
        request: whole; it has the words that it must have, and as many keys as it says.
        read: by the names of options, how to read their numbers if not any integer will do.
    """
    command = get_validated_command(request[0]).subcommand_of(request)
    at = abs(command.arity)
    for place in command.key_specs:
        if place.has_numkeys:
            at += int(request[place.first]) - 1
    return _parse_options(command, request[at:], read)


def read_multi_pop(request: Request, ends: tuple[bytes, bytes]) -> tuple[Request, bytes, int]:
    """Read `numkeys key ... end [COUNT count]` of LMPOP and ZMPOP; return the keys, the end and the count."""
    key_count = read_count(request[1], 1, errors.KEY_COUNT_NOT_POSITIVE)
    keys, words = request[2 : 2 + key_count], request[2 + key_count :]
    if not words or words[3:] or words[0].upper() not in ends:  # COUNT may come only once
        raise CommandError(errors.SYNTAX)
    options = read_options(request, COUNT=count_parser(1, errors.POP_COUNT_NOT_POSITIVE))
    return keys, words[0].upper(), options.get_int("COUNT", 1)


def _parse_options(command: Command, words: Request, read: Mapping[str, NumberParser]) -> Options:
    known = _options_by_name(command)
    options = Options()
    at = 0
    while at < len(words):
        name = words[at].decode("utf-8", "replace").upper()
        option = known.get(name)
        if option is None or not options.resolve_conflicts(
            option.conflicts, last_wins=name in _LAST_WINS_OPTIONS
        ):
            raise CommandError(errors.SYNTAX)
        values = words[at + 1 : at + 1 + len(option.arguments)]
        if len(values) < len(option.arguments):
            raise CommandError(errors.SYNTAX)
        for argument, value in zip(option.arguments, values, strict=True):
            if argument.kind == "integer":
                number = read.get(name, read_integer)(value)
                options.add_number(name if argument.token else argument.name, number)
        options.add(name, values)
        at += 1 + len(values)
    return options


@lru_cache(maxsize=256)
def option_arg_counts(name: bytes) -> dict[bytes, int]:
    """The options of a command, with how many words are behind each."""
    known = _options_by_name(get_validated_command(name))
    return {one.encode(): len(option.arguments) for one, option in known.items()}


@attrs.frozen
class _Option:
    arguments: tuple[Argument, ...]  # behind its name
    conflicts: tuple[str, ...] = ()  # names of options that cannot stand beside it


# Of these the last one counts.
_LAST_WINS_OPTIONS: Final = frozenset(["ASC", "DESC", "STORE", "STOREDIST"])


@cache
def _options_by_name(command: Command) -> dict[str, _Option]:
    return dict(_iter_options([one for one in command.arguments if not _is_required_choice(one)]))


def _is_required_choice(argument: Argument) -> bool:
    """Whether it is a word that has to be said in its place, such as LEFT or RIGHT."""
    kinds = {part.kind for part in argument.parts}
    return argument.kind == "oneof" and not argument.is_optional and kinds == {"pure-token"}


def _iter_options(arguments: Iterable[Argument]) -> Iterator[tuple[str, _Option]]:
    for argument in arguments:
        if argument.token:
            has_value = argument.kind != "pure-token"
            yield argument.token, _Option((argument,) if has_value else ())
        elif argument.kind == "block" and argument.parts[0].token:
            first, *others = argument.parts
            yield first.token, _Option((first, *[part for part in others if not part.is_optional]))
            yield from _iter_options([part for part in others if part.is_optional])
        elif argument.kind == "oneof":
            found = dict(_iter_options(argument.parts))
            for name, option in found.items():
                rivals = tuple([other for other in found if other != name])
                yield name, _Option(option.arguments, rivals)
