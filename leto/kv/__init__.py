"""The key-value store: a deterministic state machine that executes Redis commands.

It does not depend on the log, the network or a clock. Reading order:

- `machine`: the state machine, which executes requests.
- `state`: its data, time and snapshots.
- `control`, `transactions`: execute control commands and transactions.
- `commands`: the command table, and the metadata that is derived from it.
- `types`: a module for each value type, with its commands.
- `generic`: commands on keys of any type.
- `storage`: keyspaces, databases and the snapshot format.
- `rdb`: Redis's file format.
- `requests`: envelopes, transactions, sessions and blocking commands.
- `lua`: scripts and functions.
- `script_effects`: replicates the effects of a script instead of the script.
- `memory_guard`: rejects requests that would need too much memory.
- `script_recording`: records a script's writes, and replays them.
- `sharding`: which shard owns a key.
- `eviction`: which keys may be evicted.
- `acl`: users and their permissions.
- `events`: keyspace notifications.
- `errors`: error replies.
- `digests`: XXH3 digests.
"""

# ruff: noqa: F401 - some modules are imported only so that they declare their commands
from leto.kv.commands.introspection import command_reply
from leto.kv.commands.key_specs import keys_with_flags
from leto.kv.commands.table import (
    COMMANDS,
    REDIS_VERSION,
    Command,
    CommandGroup,
    Kind,
    command_for,
    find_command,
    help_or_error,
    subcommand_for,
)
from leto.kv.generic import database_commands, objects, scan, sorting
from leto.kv.lua import commands as scripting
from leto.kv.machine import KeyValueMachine, deny_growth
from leto.kv.requests.blocking import BlockingCommand, may_block, undo_with_expiry
from leto.kv.requests.classify import (
    may_grow,
    required_command_level,
    restore_payload_of,
    runs_script,
)
from leto.kv.requests.envelope import (
    AS_USER,
    CHANGE_SETTINGS,
    CHANGE_USERS,
    FORWARDED,
    WATCH,
    in_database,
    split_database,
    unwrap_envelope,
)
from leto.kv.requests.transactions import TRANSACTION, decode_requests, encode_transaction
from leto.kv.storage.databases import DATABASE_COUNT
from leto.kv.storage.keyspace import DirtyKeys
from leto.kv.types import bits, bounded_counters, conditions, field_expiry, hyperloglog, lcs
from leto.kv.types.sorted_sets import algebra, geo, ranges
from leto.kv.types.streams import claims, consumer_groups, info

__all__ = [
    "AS_USER",
    "CHANGE_SETTINGS",
    "CHANGE_USERS",
    "COMMANDS",
    "DATABASE_COUNT",
    "FORWARDED",
    "REDIS_VERSION",
    "TRANSACTION",
    "WATCH",
    "Blocking",
    "BlockingCommand",
    "Command",
    "CommandGroup",
    "DirtyKeys",
    "KeyValueMachine",
    "Kind",
    "Noted",
    "command_for",
    "command_in",
    "command_reply",
    "decode_requests",
    "deny_growth",
    "dump_in",
    "encode_transaction",
    "find_command",
    "has_to_wait",
    "help_or_error",
    "in_database",
    "keys_with_flags",
    "lean",
    "level_of",
    "may_block",
    "may_grow",
    "requests_in",
    "required_command_level",
    "restore_payload_of",
    "runs_script",
    "split_database",
    "subcommand_for",
    "transaction",
    "undo_with_expiry",
    "unwrap_envelope",
]


# Names from earlier releases.
Blocking = BlockingCommand
Noted = DirtyKeys
command_in = unwrap_envelope
dump_in = restore_payload_of
has_to_wait = may_block
lean = deny_growth
level_of = required_command_level
requests_in = decode_requests
transaction = encode_transaction
