"""A parser for the options of a request, driven by its command's declared syntax.

Options are validated from left to right, so that a request with several mistakes gets the same
error as in Redis.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, lru_cache
from typing import Final, overload

import attrs

from leto.kv import errors
from leto.kv.commands.syntax import Argument
from leto.kv.commands.table import Command, get_validated_command
from leto.kv.errors import CommandError, required
from leto.resp import INTEGER_MAX, ErrorReply, Request, parse_integer

type NumberParser = Callable[[bytes], int]


class Options:
    """The parsed options of a request, by upper-case name.

    If an option is repeated, its last value counts, except in `get_all`.
    """

    __slots__ = ("_numbers", "_values")

    def __init__(self) -> None:
        self._values: dict[str, list[Request]] = {}
        self._numbers: dict[str, int] = {}

    def add(self, option_name: str, values: Request) -> None:
        """Record one occurrence of an option, with the arguments that follow it."""
        self._values.setdefault(option_name, []).append(values)

    def add_number(self, name: str, number: int) -> None:
        """Record a parsed integer under its option's name, or its argument's name for later values.

        For example, `LIMIT offset count` stores the numbers `LIMIT` and `count`.
        """
        self._numbers[name] = number

    def resolve_conflicts(self, conflicts: Iterable[str], *, last_wins: bool) -> bool:
        """Return whether an option may be added, given the names of those that conflict with it.

        If `last_wins` is set, remove those conflicting options and return True.
        """
        given_conflicts = [option_name for option_name in conflicts if option_name in self._values]
        for option_name in given_conflicts if last_wins else ():
            del self._values[option_name]
        return last_wins or not given_conflicts

    def __contains__(self, option_name: str) -> bool:
        """Return whether the option was given."""
        return option_name in self._values

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of the given options, in order of first appearance."""
        return iter(self._values)

    def get_int(self, option_name: str, default: int) -> int:
        """Return the integer value of an option, or `default` if it was not given."""
        return self._numbers.get(option_name, default)

    @overload
    def get_bytes(self, name: str) -> bytes | None: ...
    @overload
    def get_bytes(self, name: str, default: bytes) -> bytes: ...
    def get_bytes(self, name: str, default: bytes | None = None) -> bytes | None:
        """Return the argument after an option, which may be empty, or `default` if not given."""
        return self._values[name][-1][0] if name in self._values else default

    def get_all(self, option_name: str) -> list[bytes]:
        """Return the argument after each occurrence of a repeatable option."""
        return [values[0] for values in self._values.get(option_name, ())]


def read_integer(text: bytes) -> int:
    """Parse a 64-bit integer, or raise `CommandError`."""
    return required(parse_integer(text), errors.NOT_AN_INTEGER)


def read_at_least(text: bytes, minimum: int, too_small: ErrorReply) -> int:
    """Parse an integer that is at least `minimum`, or raise `CommandError`.

    A smaller integer gets the error `too_small`, and other text gets Redis's usual error.
    """
    number = required(parse_integer(text), errors.NOT_AN_INTEGER)
    if number < minimum:
        raise CommandError(too_small)
    return number


def read_integer_in_range(
    text: bytes, minimum: int, error: ErrorReply, maximum: int = INTEGER_MAX
) -> int:
    """Parse an integer from `minimum` to `maximum`. Raise `CommandError(error)` for other text."""
    number = parse_integer(text)
    if number is None or not minimum <= number <= maximum:
        raise CommandError(error)
    return number


def at_least_parser(minimum: int, too_small: ErrorReply) -> NumberParser:
    """Return a number parser for `read_options` that calls `read_at_least`."""
    return lambda text: read_at_least(text, minimum, too_small)


def count_parser(minimum: int, error: ErrorReply, maximum: int = INTEGER_MAX) -> NumberParser:
    """Return a number parser for `read_options` that calls `read_integer_in_range`."""
    return lambda text: read_integer_in_range(text, minimum, error, maximum)


def read_options(request: Request, **parsers: NumberParser) -> Options:
    """Parse the options that follow a request's required arguments.

    Args:
        request: The complete request. Its arity and its numkeys must already be validated.
        parsers: By option name, a parser for each integer option that has a restricted range.

    Raises:
        CommandError: An option is unknown, incomplete, invalid or in conflict with another.
    """
    command = get_validated_command(request[0]).subcommand_of(request)
    return _parse_options(command, request[_options_start(command, request) :], parsers)


def find_misspelled_option(request: Request) -> int | None:
    """Return the index of the first non-ASCII word that `read_options` takes for an option's name.

    Return None if there is none. Only the request's name and arity must already be validated.
    """
    if all(map(bytes.isascii, request)):
        return None
    command = get_validated_command(request[0]).subcommand_of(request)
    declared_options, index = _options_by_name(command), _options_start(command, request)
    while index < len(request):
        option = declared_options.get(_option_name(request[index]))
        if option is None:
            break
        if not request[index].isascii():
            return index
        index += 1 + len(option.arguments)
    return None


def _options_start(command: Command, request: Request) -> int:
    """Return the index after a request's required arguments."""
    start = abs(command.arity)
    for spec in command.key_specs:
        if spec.has_numkeys:
            start += max(parse_integer(request[spec.first]) or 1, 1) - 1
    return start


def _option_name(arg: bytes) -> str:
    # This turns a few other letters into ASCII, on which old log entries may depend. New requests
    # have no such options: see `leto.kv.requests.normalize`.
    return arg.decode("utf-8", "replace").upper()


def read_multi_pop(request: Request, ends: tuple[bytes, bytes]) -> tuple[Request, bytes, int]:
    """Parse `numkeys key ... end [COUNT count]` of LMPOP or ZMPOP into keys, end and count.

    `ends` are the two valid values for `end`, such as LEFT and RIGHT.
    """
    key_count = read_integer_in_range(request[1], 1, errors.KEY_COUNT_NOT_POSITIVE)
    keys, rest = request[2 : 2 + key_count], request[2 + key_count :]
    if not rest or rest[3:] or rest[0].upper() not in ends:  # COUNT may appear only once
        raise CommandError(errors.SYNTAX)
    options = read_options(request, COUNT=count_parser(1, errors.POP_COUNT_NOT_POSITIVE))
    return keys, rest[0].upper(), options.get_int("COUNT", 1)


def _parse_options(command: Command, args: Request, parsers: Mapping[str, NumberParser]) -> Options:
    """Parse `args` as options of the command. Raise `CommandError` at the first invalid one."""
    declared_options = _options_by_name(command)
    options = Options()
    index = 0
    while index < len(args):
        option_name = _option_name(args[index])
        option = declared_options.get(option_name)
        if option is None or not options.resolve_conflicts(
            option.conflicts, last_wins=option_name in _LAST_WINS_OPTIONS
        ):
            raise CommandError(errors.SYNTAX)
        values = args[index + 1 : index + 1 + len(option.arguments)]
        if len(values) < len(option.arguments):
            raise CommandError(errors.SYNTAX)
        for argument, value in zip(option.arguments, values, strict=True):
            if argument.kind == "integer":
                number = parsers.get(option_name, read_integer)(value)
                options.add_number(option_name if argument.token else argument.name, number)
        options.add(option_name, values)
        index += 1 + len(values)
    return options


@lru_cache(maxsize=256)
def option_arg_counts(command_name: bytes) -> dict[bytes, int]:
    """Return each option of the named command, with the number of arguments that follow it."""
    options = _options_by_name(get_validated_command(command_name))
    return {option_name.encode(): len(option.arguments) for option_name, option in options.items()}


@attrs.frozen
class _Option:
    """The declared syntax of one option."""

    arguments: tuple[Argument, ...]  # the values that follow the option's name
    conflicts: tuple[str, ...] = ()  # the options that cannot be combined with it


# These options replace an earlier conflicting option, instead of causing a syntax error.
_LAST_WINS_OPTIONS: Final = frozenset(["ASC", "DESC", "STORE", "STOREDIST"])


@cache
def _options_by_name(command: Command) -> dict[str, _Option]:
    """Return the options that a command's syntax declares, by name."""
    return dict(
        _iter_options(
            [argument for argument in command.arguments if not _is_required_choice(argument)]
        )
    )


def _is_required_choice(argument: Argument) -> bool:
    """Return whether an argument is a mandatory choice of keywords, such as `(LEFT | RIGHT)`."""
    kinds = {part.kind for part in argument.parts}
    return argument.kind == "oneof" and not argument.is_optional and kinds == {"pure-token"}


def _iter_options(arguments: Iterable[Argument]) -> Iterator[tuple[str, _Option]]:
    """Yield the name and syntax of each option in these arguments, including nested ones.

    The alternatives of a `oneof` argument conflict with each other.

    An argument's `token` is its keyword, which is the option's name. A `pure-token` is a keyword
    without a value, and a `block` is a sequence of arguments, such as `LIMIT offset count`.
    """
    for argument in arguments:
        if argument.token:
            has_value = argument.kind != "pure-token"
            yield argument.token, _Option((argument,) if has_value else ())
        elif argument.kind == "block" and argument.parts[0].token:
            first, *other_parts = argument.parts
            yield (
                first.token,
                _Option((first, *[part for part in other_parts if not part.is_optional])),
            )
            yield from _iter_options([part for part in other_parts if part.is_optional])
        elif argument.kind == "oneof":
            alternatives = dict(_iter_options(argument.parts))
            for option_name, option in alternatives.items():
                conflicts = tuple(
                    [other_name for other_name in alternatives if other_name != option_name]
                )
                yield option_name, _Option(option.arguments, conflicts)
