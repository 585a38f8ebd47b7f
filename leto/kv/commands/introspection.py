"""The COMMAND command and its subcommands, which describe the command table in Redis's format.

Command tips, which are hints for proxies, are always empty.
"""

from collections.abc import Iterable, Iterator
from functools import cache

from leto.kv import errors
from leto.kv.commands.categories import categories_of, commands_in_category
from leto.kv.commands.request_keys import keys_with_flags
from leto.kv.commands.syntax import Argument
from leto.kv.commands.table import (
    Command,
    CommandGroup,
    Kind,
    all_commands,
    commands_sorted_by_name,
    find_command,
    help_or_error,
)
from leto.kv.generic.glob import filter_by_glob
from leto.kv.requests.normalize import normalize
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
    """Return the reply to COMMAND or one of its subcommands."""
    if len(arguments) == 1:
        return _describe_commands(commands_sorted_by_name())
    subcommand, args = arguments[1].upper(), arguments[2:]
    match subcommand, args:
        case b"INFO", _:
            return _describe_commands(_find_commands(args))
        case b"DOCS", _:
            commands = [command for command in _find_commands(args) if command is not None]
            return MapReply(
                tuple((command.name.encode(), _command_docs(command)) for command in commands)
            )
        case b"COUNT", ():
            return len(commands_sorted_by_name())
        case b"LIST", _:
            return _command_list(args)
        case ((b"GETKEYS" | b"GETKEYSANDFLAGS"), (_, *_)):
            return _command_getkeys(args, with_flags=subcommand != b"GETKEYS")
        case _:
            return help_or_error(arguments)


def _find_commands(names: Request) -> Iterator[Command | None]:
    """Yield the command for each name, such as `client|list`, or None if it is unknown.

    Without any names, yield all commands.
    """
    if not names:
        yield from commands_sorted_by_name()
    for raw_name in names:
        command = find_command(raw_name.partition(b"|")[0])
        name = raw_name.decode("utf-8", "replace").lower()
        if command is None or command.name == name:
            yield command
        else:
            yield command.subcommands.get(name)


def _command_list(args: Request) -> Reply:
    """Return the reply to COMMAND LIST: all command names, or those that FILTERBY selects."""
    match [arg.upper() for arg in args[:2]], args[2:]:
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
            return ()  # Leto has no modules
        case _:
            return errors.SYNTAX


def _command_getkeys(request: Request, *, with_flags: bool) -> Reply:
    """Return the reply to COMMAND GETKEYS or GETKEYSANDFLAGS for the given inner request."""
    command = find_command(request[0])
    if command is None:
        return ErrorReply("ERR Invalid command specified")
    if not any(candidate.key_specs for candidate in (command, *command.subcommands.values())):
        return ErrorReply("ERR The command has no key arguments")
    if not command.accepts_arg_count(len(request)):
        return ErrorReply("ERR Invalid number of arguments specified for command")
    keys = keys_with_flags(command, normalize(request))
    if not keys and command.group != "scripting":
        return ErrorReply("ERR Invalid arguments specified for command")
    return tuple((key, flags) if with_flags else key for key, flags in keys or ())


def _describe_commands(commands: Iterable[Command | None]) -> Reply:
    return tuple([None if command is None else _describe_command(command) for command in commands])


@cache  # redis-cli requests all of these each time it starts
def _describe_command(command: Command) -> Reply:
    """Return a command's entry in the reply to COMMAND INFO."""
    return (
        command.name.encode(),
        command.arity,
        SetReply(tuple([Simple(flag) for flag in command.flags])),
        command.first_key,
        command.last_key,
        command.key_step,
        SetReply(tuple([Simple(f"@{category}") for category in categories_of(command)])),
        (),  # tips
        tuple([spec.describe() for spec in command.key_specs]),
        _describe_commands(command.subcommands.values()),
    )


@cache
def _command_docs(command: Command) -> Reply:
    """Return a command's entry in the reply to COMMAND DOCS."""
    doc: dict[bytes, Reply] = {
        b"summary": command.summary.encode(),
        b"since": command.since.encode(),
        b"group": command.group.encode(),
    }
    if command.arguments:
        doc[b"arguments"] = tuple([_argument_docs(argument) for argument in command.arguments])
    if command.subcommands:
        entries = [
            (subcommand.name.encode(), _command_docs(subcommand))
            for subcommand in command.subcommands.values()
        ]
        doc[b"subcommands"] = MapReply(tuple(entries))
    return MapReply.of(doc)


def _argument_docs(argument: Argument) -> Reply:
    """Return the description of one argument in the reply to COMMAND DOCS."""
    doc: dict[bytes, Reply] = {b"name": argument.name.encode(), b"type": argument.kind.encode()}
    if not argument.parts:
        doc[b"display_text"] = argument.name.encode()
    if argument.token:
        doc[b"token"] = argument.token.encode()
    flags = {"optional": argument.is_optional, "multiple": argument.is_multiple}
    if any(flags.values()):
        doc[b"flags"] = SetReply(tuple(Simple(flag) for flag, is_set in flags.items() if is_set))
    if argument.parts:
        doc[b"arguments"] = tuple(_argument_docs(part) for part in argument.parts)
    return MapReply.of(doc)
