"""The rewriting of requests whose keys the ACL and the router would not find.

Those two use a command's key specifications, while the command has a parser of its own. For two
kinds of requests, the results differ:

- XREADGROUP accepts GROUP anywhere among its options, and more than once. Its key specification
  expects it first.
- `leto.kv.commands.options` takes a few non-ASCII letters for ASCII ones, such as U+017F for S.

Neither parser can change, because old log entries must keep their results. So a request from a
client or a script is normalized before it is checked and logged.

Invariant: a normalized request uses only the keys that its key specifications select.
"""

from typing import Final

from leto.kv.commands.options import find_misspelled_option, option_arg_counts
from leto.kv.commands.table import Command, command_for
from leto.kv.requests.classify import session_inner_request
from leto.resp import Request

# Those commands of `read_options` whose options have letters with non-ASCII lookalikes.
_MISSPELLED_COMMANDS: Final = frozenset(
    {"hscan", "lcs", "memory", "restore", "sintercard", "sort", "sort_ro"}
    | {"xautoclaim", "xsetid", "zscan"}
)
NORMALIZED_COMMANDS: Final = _MISSPELLED_COMMANDS | {"session", "xreadgroup"}
"""The only commands whose requests `normalize` may change."""


def normalize(request: Request) -> Request:
    """Return a request that means to Leto what `request` means to Redis, and hides no key."""
    command = command_for(request)
    if not isinstance(command, Command):
        return request
    if command.name == "xreadgroup":
        return _with_group_first(request)
    if command.name in _MISSPELLED_COMMANDS:
        return _without_misspelled_option(request)
    if command.name == "session" and (inner_request := session_inner_request(request)):
        normalized = normalize(inner_request)
        if normalized is not inner_request:
            return request[: -len(inner_request)] + normalized
    return request


def _with_group_first(request: Request) -> Request:
    """Move the last GROUP of an XREADGROUP to the front, and drop the others, which it overrides.

    A request with a syntax error uses no key, and stays as it is.
    """
    arg_counts, index = option_arg_counts(b"xreadgroup"), 1
    group: Request = ()
    other_options: list[bytes] = []
    while index < len(request) and (option_name := request[index].upper()) != b"STREAMS":
        if option_name not in arg_counts:
            return request
        option = request[index : index + 1 + arg_counts[option_name]]
        if option_name == b"GROUP":
            group = option
        else:
            other_options += option
        index += len(option)
    has_stream = len(request) - index >= len(("STREAMS", "key", "id"))
    if not (group and has_stream):
        return request
    return (request[0], *group, *other_options, *request[index:])


def _without_misspelled_option(request: Request) -> Request:
    """Replace the non-ASCII bytes of an option's name, so that it gets Redis's syntax error."""
    index = find_misspelled_option(request)
    if index is None:
        return request
    unknown_option = request[index].decode().encode("ascii", "replace")
    return (*request[:index], unknown_option, *request[index + 1 :])
