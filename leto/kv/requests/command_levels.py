"""The command level that a request needs, for `leto.levels`."""

from leto.kv.commands.table import command_for
from leto.kv.generic.dumps import level_of_dump
from leto.kv.requests.classify import skip_session_performs
from leto.kv.requests.envelope import AS_USER, unwrap_envelope
from leto.levels import CONTROL_COMMANDS_LEVEL
from leto.resp import ErrorReply, Request


def required_command_level(request: Request) -> int:
    """Return the command level that all nodes must support before this request may be logged.

    The level depends on the command, and for some commands on their options.
    """
    if request[0] == AS_USER:
        return CONTROL_COMMANDS_LEVEL
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return 1
    subcommand = command.subcommand_of(request)
    match subcommand.name, request:
        case "session|perform", _ if start := skip_session_performs(request, 0):
            return required_command_level(request[start:])
        case ("restore", (_, _, _, dump, *_)) | ("function|restore", (_, _, dump, *_)):
            return max(command.level, level_of_dump(dump))
    if subcommand.option_levels is not None:
        return max(subcommand.level, subcommand.option_levels.required_level(request))
    return max(command.level, subcommand.level)


def required_level_with_envelope(request: Request) -> int:
    """Return the command level that a command needs together with its prefixes, if it has any."""
    command = unwrap_envelope(request)
    level = required_command_level(command)
    return level if command is request else max(level, CONTROL_COMMANDS_LEVEL)
