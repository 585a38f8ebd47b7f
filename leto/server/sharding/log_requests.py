"""What the shards need to know about a request in its *log form*.

That is how the state machine receives it: behind a prefix with its database or user, and with a
whole transaction as one request, `TRANSACTION watched_keys commands`.
"""

from collections.abc import Iterable
from typing import Final

from leto.kv import TRANSACTION, decode_requests, unwrap_envelope
from leto.kv.requests.envelope import split_database
from leto.kv.sharding.slots import slot_of_request, slot_of_transaction
from leto.resp import Request
from leto.steps import run_steps

WHOLE_CLUSTER_COMMANDS: Final = frozenset(
    {"dbsize", "flushall", "flushdb", "keys", "pubsub", "randomkey", "scan"}
)
"""The commands that concern all keys or channels, and so every shard."""


def command_name_of(command: Request) -> str:
    """Return the name of a command without a prefix, in lower case."""
    return command[0].decode("latin-1").lower()


def commands_in(request: Request) -> Iterable[Request]:
    """Return a request's commands without their prefixes: several for a transaction, else one."""
    command = unwrap_envelope(request)
    is_transaction = command[0] == TRANSACTION
    return map(unwrap_envelope, decode_requests(command[2])) if is_transaction else [command]


def concerns_all_keys(command: Request) -> bool:
    """Return whether a command without a prefix is one of the `WHOLE_CLUSTER_COMMANDS`."""
    return command_name_of(command) in WHOLE_CLUSTER_COMMANDS


def has_whole_cluster_command(request: Request) -> bool:
    """Return whether a request or transaction has a command such as KEYS or FLUSHALL."""
    return any(map(concerns_all_keys, commands_in(request)))


def slot_of_log_request(request: Request) -> int:
    """Return the hash slot of a request's keys, or `NO_SLOT` or `SEVERAL_SLOTS`."""
    inner_request = unwrap_envelope(request)
    if inner_request[0] == TRANSACTION:
        return run_steps(slot_of_transaction(inner_request[1], inner_request[2]))
    return slot_of_request(request)


def database_of(request: Request) -> int:
    """Return the database index of a request.

    A transaction's is that of its first command or, if it has none, of its first watched key.
    """
    inner_request = unwrap_envelope(request)
    if inner_request[0] != TRANSACTION:
        return split_database(request)[0]
    for queued_request in decode_requests(inner_request[2]):
        return split_database(queued_request)[0]
    return int(next(iter(decode_requests(inner_request[1])))[0])
