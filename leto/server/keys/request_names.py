"""The names and sizes by which operators and flow control recognize a slow request.

A name has only declared command names, and never a client's keys or values.
"""

from collections import Counter
from functools import partial
from itertools import islice
from typing import Final
from zlib import crc32

from leto.kv import (
    TRANSACTION,
    KeyValueMachine,
    command_for,
    decode_requests,
    find_command,
    may_grow,
    unwrap_envelope,
)
from leto.kv.commands.request_keys import keys_with_access
from leto.kv.errors import script_limit_exceeded
from leto.kv.lua.limits import TOO_MANY_STEPS
from leto.kv.requests.envelope import OUTCOME, split_database
from leto.kv.script_effects import has_script
from leto.resp import ErrorReply, Request
from leto.server.log.request_kinds import RequestKinds

_MEASURED_ARGS_MAX: Final = 4096
_SMALL_KEY_BYTES: Final = 128
_SAMPLED_COMMANDS_MAX: Final = 100
_SCRIPT_NAMES: Final = frozenset({"EVAL", "EVALSHA", "FCALL"})


def describe_request(request: Request) -> str:
    """Return the name of a request's command, or of the commonest one in a transaction."""
    request = unwrap_envelope(request)
    if request[0] == TRANSACTION:
        queued = islice(decode_requests(request[2]), _SAMPLED_COMMANDS_MAX)
        commonest = Counter(map(describe_request, queued)).most_common(1)
        return f"a transaction with {commonest[0][0]}" if commonest else "a transaction"
    if request[0] == OUTCOME:
        return "a script"
    command = find_command(request[0])
    return "an internal command" if command is None else command.name.upper()


def kind_of_request(request: Request) -> str:
    """Return a name that requests of a similar cost share. Each script has one of its own."""
    name = describe_request(request)
    return f"{name} {crc32(unwrap_envelope(request)[1])}" if name in _SCRIPT_NAMES else name


def _runaway_error_for(request: Request) -> ErrorReply | None:
    """Return the error for a read-only script that has used up its time; None for other reads."""
    return script_limit_exceeded(TOO_MANY_STEPS.reason) if has_script(request) else None


def _data_bytes_of(machine: KeyValueMachine, request: Request) -> int:
    """Return the size of a write's keys, except for those that the write itself may enlarge."""
    db_index, request = split_database(request)
    request = unwrap_envelope(request)
    is_transaction, parts = request[0] == TRANSACTION, [request]
    if is_transaction:
        parts = list(islice(decode_requests(request[2]), _SAMPLED_COMMANDS_MAX))
    arg_count = sum(map(len, parts))
    if arg_count > _MEASURED_ARGS_MAX:  # looking up so many keys would block the node
        return arg_count * _SMALL_KEY_BYTES
    if is_transaction:
        return sum([_data_bytes_of(machine, each) for each in parts])
    command, data = command_for(request), machine.data
    if isinstance(command, ErrorReply) or data is None:
        return 0
    keyspace, adds_data = dict(data.keyspaces()).get(db_index), may_grow(request)
    if keyspace is None:
        return 0
    return sum(
        keyspace.memory_bytes_of(key)
        for key, access in keys_with_access(command, request) or ()
        if (access.startswith("RO") or not adds_data) and keyspace.get(key) is not None
    )


def redis_requests(machine: KeyValueMachine) -> RequestKinds:
    """Return the functions that classify the requests to this machine."""
    return RequestKinds(
        describe=describe_request,
        kind_of=kind_of_request,
        data_bytes_of=partial(_data_bytes_of, machine),
        runaway_error_for=_runaway_error_for,
    )
