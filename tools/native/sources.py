"""What is compiled: the modules on the way of a command.

Responsible for naming them, and for a copy of the package in which their classes are written
out. What is left as it was written works together with the rest.

mypyc evaluates a generator expression at once: where a compiled module means to leave work for later,
it needs `map` or a generator function. A function within a function refers to itself there, and so is
garbage that only a search finds, with all that it has seen: what each command needs is a `partial`.
A `StopIteration` that is raised in a generator ends it there without a word. Where a function sets an
attribute to None and reads it again, it must be None still, whatever was called or awaited meanwhile.
In a `match`, `as` after a sequence pattern binds nothing.
"""

import ast
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tools.native.classes import write_out
from tools.native.constants import declare_constants

_ROOT: Final = Path(__file__).resolve().parents[2]
_COMPILED: Final = (
    "checksums.py",
    "ropes.py",
    "steps.py",
    "resp/*.py",
    "raft/*.py",
    "wire/*.py",
    "sessions/table.py",
    "server/*.py",
    "server/admin/frontend.py",
    "server/clients/*.py",
    "server/compat/*.py",
    "server/sharding/*.py",
    "server/host/*.py",
    "server/keys/*.py",
    "server/log/*.py",
    "server/log/members/*.py",
    "server/program/program.py",
    "server/program/watchers.py",
    "wal/*.py",
    "kv/commands/options.py",
    "kv/commands/table.py",
    "kv/commands/times.py",
    "kv/errors.py",
    "kv/sharding/slots.py",
    "kv/sharding/shard_map.py",
    "kv/storage/buckets.py",
    "kv/storage/databases.py",
    "kv/storage/keyspace.py",
    "kv/storage/chunked_list.py",
    "kv/state.py",
    "kv/generic/commands.py",
    "kv/lua/conversion.py",
    "kv/lua/interpreter.py",
    "kv/lua/libraries/cmsgpack.py",
    "kv/lua/sandbox.py",
    "kv/lua/scripts.py",
    "kv/lua/script_cache.py",
    "kv/machine.py",
    "kv/rdb/input.py",
    "kv/requests/classify.py",
    "kv/requests/envelope.py",
    "kv/requests/transactions.py",
    "kv/script_effects.py",
    "kv/types/streams/commands.py",
    "kv/types/streams/records.py",
    "kv/types/strings.py",
)
# Of `leto_adapters`: what each byte passes.
_ADAPTERS: Final = ("clock.py", "connection.py", "disk.py", "turns.py")
_AS_WRITTEN: Final = (
    "__init__.py",
    # What few clients ask for, or not often.
    "clients/*_command*.py",
    "clients/auth.py",
    "clients/pubsub.py",
    "clients/reply_filter.py",
    "sharding/info.py",
    "sharding/split.py",
    "sharding/manager.py",
    "sharding/gossip_report.py",
    "sharding/split_point.py",
    "keys/*_command*.py",
    "keys/backups.py",
    "keys/declarations.py",
    "keys/subscriptions.py",
    "keys/tracking.py",
    "keys/transactions.py",
    "wire/handshake.py",
    "wire/auth.py",
    # Others may inherit from these.
    "raft/errors.py",
    "log/machine.py",
    "raft/config.py",  # says what is wrong with a value, also where it is of no right type
    "server/settings.py",  # the same
)


# Written anew for the compiler, to do the same.
_STAND_INS: Final = ("resp/fast_path.py",)

# What programs are offered (`tests/released/programs.txt`): they may inherit from its classes.
_OFFERED: Final = (
    "raft/actions.py",
    "raft/configuration.py",
    "raft/entries.py",
    "raft/events.py",
    "raft/node.py",
    "server/server_loop.py",
    "server/server.py",
    "server/world.py",
)


def write_sources(folder: Path) -> Sequence[str]:
    """Copies the packages there. Returns the modules to compile, as paths in the folder."""
    package, adapters = folder / "leto", folder / "leto_adapters"
    for source, target in (
        (_ROOT / "leto", package),
        (_ROOT / "adapters" / adapters.name, adapters),
    ):
        shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"))
    for stand_in in _STAND_INS:
        shutil.copy(_ROOT / "tools" / "native" / Path(stand_in).name, package / stand_in)
    compiled: list[str] = []
    paths = {path for pattern in _COMPILED for path in package.glob(pattern)}
    for path in sorted(paths | {adapters / name for name in _ADAPTERS}):
        if any(map(path.match, _AS_WRITTEN)):
            continue
        is_offered = any(map(path.match, _OFFERED))
        written_out = declare_constants(write_out(path.read_text("utf-8"), is_offered=is_offered))
        if not _has_function_as_default(written_out):
            path.write_text(written_out, "utf-8")
            compiled.append(str(path.relative_to(folder)))
    shutil.copy(_ROOT / "tools" / "native" / "fields.py", package / "native_fields.py")
    return compiled


def _has_function_as_default(source: str) -> bool:
    """Whether a parameter's default is a lambda: mypyc 2.4 fails on that."""
    defaults = (
        default
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.arguments)
        for default in (*node.defaults, *node.kw_defaults)
    )
    return any(isinstance(default, ast.Lambda) for default in defaults)
