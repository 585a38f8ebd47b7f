"""What the COMMAND command tells: the table, in the shapes that clients read.

Responsible for COMMAND and its subcommands. Left empty: hints for proxies.
"""

from collections.abc import Iterable, Iterator
from functools import cache

from leto.kv import errors
from leto.kv.commands.categories import categories_of, commands_in_category
from leto.kv.commands.key_specs import keys_with_flags
from leto.kv.commands.syntax import Argument
from leto.kv.commands.table import (
    COMMANDS,
    Command,
    CommandGroup,
    Kind,
    all_commands,
    commands_by_name,
    find_command,
    help_or_error,
)
from leto.kv.generic.glob import filter_by_glob
from leto.resp import ErrorReply, MapReply, Reply, Request, SetReply, Simple

command = CommandGroup("server", kind=Kind.CONNECTION)
command("COMMAND", "loading stale @connection; 2.8.13", "Describe all commands", arity=-1)
command("COMMAND COUNT", "2.8.13", "Count the commands")
command("COMMAND DOCS [command-name ...]", "7.0.0", "Return documentation of commands")
command("COMMAND GETKEYS command [arg ...]", "2.8.13", "Return the keys of a command")
command(
    "COMMAND GETKEYSANDFLAGS command [arg ...]",
    "7.0.0",
    "Return the keys of a command and how it uses them",
)
command("COMMAND INFO [command-name ...]", "2.8.13", "Describe commands")
command(
    "COMMAND LIST [FILTERBY (MODULE module-name | ACLCAT category | PATTERN pattern)]",
    "7.0.0",
    "List the names of commands",
)


def command_reply(arguments: Request) -> Reply:
    """Answer COMMAND, with its subcommand and that one's arguments."""
    if len(arguments) == 1:
        return _describe_commands(commands_by_name())
    subcommand, words = arguments[1].upper(), arguments[2:]
    match subcommand, words:
        case b"INFO", _:
            return _describe_commands(_find_commands(words))
        case b"DOCS", _:
            known = [command for command in _find_commands(words) if command is not None]
            return MapReply(
                tuple((command.name.encode(), _command_docs(command)) for command in known)
            )
        case b"COUNT", ():
            return len(COMMANDS)
        case b"LIST", _:
            return _command_list(words)
        case ((b"GETKEYS" | b"GETKEYSANDFLAGS"), (_, *_)):
            return _command_getkeys(words, with_flags=subcommand != b"GETKEYS")
        case _:
            return help_or_error(arguments)


def _find_commands(words: Request) -> Iterator[Command | None]:
    """The commands of these names, such as `client|list`, or all; None stands for one that there is not."""
    if not words:
        yield from commands_by_name()
    for word in words:
        command = find_command(word.partition(b"|")[0])
        name = word.decode("utf-8", "replace").lower()
        if command is None or command.name == name:
            yield command
        else:
            yield command.subcommands.get(name)


def _command_list(words: Request) -> Reply:
    """Answer COMMAND LIST: the names of all commands, or of those that FILTERBY selects."""
    match [word.upper() for word in words[:2]], words[2:]:
        case [], ():
            return tuple(command.name.encode() for command in all_commands())
        case [b"FILTERBY", b"PATTERN"], (pattern,):
            return filter_by_glob(
                pattern.lower(), [command.name.encode() for command in all_commands()]
            )
        case [b"FILTERBY", b"ACLCAT"], (category,):
            names = commands_in_category(category.decode("utf-8", "replace").lower())
            return tuple(name.encode() for name in names)
        case [b"FILTERBY", b"MODULE"], (_,):
            return ()  # there are none
        case _:
            return errors.SYNTAX


def _command_getkeys(request: Request, *, with_flags: bool) -> Reply:
    command = find_command(request[0])
    if command is None:
        return ErrorReply("ERR Invalid command specified")
    if not any(one.key_specs for one in (command, *command.subcommands.values())):
        return ErrorReply("ERR The command has no key arguments")
    if not command.accepts_arg_count(len(request)):
        return ErrorReply("ERR Invalid number of arguments specified for command")
    found = keys_with_flags(command, request)
    if not found and command.group != "scripting":
        return ErrorReply("ERR Invalid arguments specified for command")
    return tuple((key, flags) if with_flags else key for key, flags in found or ())


def _describe_commands(commands: Iterable[Command | None]) -> Reply:
    return tuple([None if command is None else _describe_command(command) for command in commands])


@cache  # redis-cli asks for all of them whenever it starts
def _describe_command(command: Command) -> Reply:
    return (
        command.name.encode(),
        command.arity,
        SetReply(tuple([Simple(flag) for flag in command.flags])),
        command.first_key,
        command.last_key,
        command.key_step,
        SetReply(tuple([Simple(f"@{category}") for category in categories_of(command)])),
        (),  # tips
        tuple([place.describe() for place in command.key_specs]),
        _describe_commands(command.subcommands.values()),
    )


@cache
def _command_docs(command: Command) -> Reply:
    doc: dict[bytes, Reply] = {
        b"summary": command.summary.encode(),
        b"since": command.since.encode(),
        b"group": command.group.encode(),
    }
    if command.arguments:
        doc[b"arguments"] = tuple([_argument_docs(argument) for argument in command.arguments])
    if command.subcommands:
        parts = [(one.name.encode(), _command_docs(one)) for one in command.subcommands.values()]
        doc[b"subcommands"] = MapReply(tuple(parts))
    return MapReply.of(doc)


def _argument_docs(argument: Argument) -> Reply:
    doc: dict[bytes, Reply] = {b"name": argument.name.encode(), b"type": argument.kind.encode()}
    if not argument.parts:
        doc[b"display_text"] = argument.name.encode()
    if argument.token:
        doc[b"token"] = argument.token.encode()
    flags = {"optional": argument.is_optional, "multiple": argument.is_multiple}
    if any(flags.values()):
        doc[b"flags"] = SetReply(tuple(Simple(flag) for flag, is_so in flags.items() if is_so))
    if argument.parts:
        doc[b"arguments"] = tuple(_argument_docs(part) for part in argument.parts)
    return MapReply.of(doc)
