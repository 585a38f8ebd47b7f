"""The modules that declare the store's commands. Importing this module completes the table."""

# ruff: noqa: F401 - the modules are imported only so that they declare their commands
from typing import Final

from leto.kv.commands.table import DECLARED_COMMANDS
from leto.kv.generic import database_commands, dumps, objects, publish, scan, sorting
from leto.kv.lua import commands as scripting
from leto.kv.requests import blocking, sessions
from leto.kv.types import bits, bounded_counters, conditions, field_expiry, hyperloglog, lcs
from leto.kv.types.sorted_sets import algebra, geo, ranges
from leto.kv.types.streams import claims, consumer_groups, info

COMMANDS: Final = DECLARED_COMMANDS
"""All commands, without their subcommands. Their order depends on the order of imports."""
