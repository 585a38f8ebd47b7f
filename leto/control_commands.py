"""Command levels, and the control commands that the server itself puts into the log.

    DATABASE 0 LEVEL number          all nodes support this command level
    DATABASE 0 CLOCK milliseconds    from here on, Unix time = log timestamp + milliseconds

A *command level* is a version number for the behaviour of replicated commands. A node that skipped
an unknown command would diverge from the others. So each node reports the level that it supports,
and a leader accepts a command only if all members support that command's level.
"""

from typing import Final

COMMAND_LEVEL: Final = 6
"""The command level of this version, which covers the current behaviour of all of `leto.kv`.

After a release, a new level is needed for a new write command, for a new option of an existing one
(`leto.kv.required_command_level`), and for any change to what a write stores or replies.
"""

CONTROL_COMMANDS_LEVEL: Final = 2
"""The level that introduced the requests that servers generate.

These are the control commands, `FORWARDED`, `AS`, transactions, and the internal commands of
`leto.kv.machine`.
"""

SHARDING_LEVEL: Final = 5
"""The level that introduced shards; see `leto.kv.sharding`."""

SESSION_OWNERS_LEVEL: Final = 6
"""The level from which a session belongs to the user who opened it.

See `leto.kv.requests.sessions`.
"""

EXACT_SESSION_REPLIES_LEVEL: Final = 6
"""The level from which replies in a session keep the digits that do not fit into a double."""

PROGRAMS_LEVEL: Final = 4
"""The last level that affects application state machines. Their logs need no higher level."""

DATABASE: Final = b"DATABASE"
LEVEL: Final = b"LEVEL"
CLOCK: Final = b"CLOCK"


def control_command(*args: bytes) -> tuple[bytes, ...]:
    """Build a control command from its arguments. Clients cannot send such a command."""
    return (DATABASE, b"0", *args)


def level_command(level: int) -> tuple[bytes, ...]:
    """Build the control command that declares that all nodes support `level`."""
    return control_command(LEVEL, b"%d" % level)


def clock_command(correction_ms: int) -> tuple[bytes, ...]:
    """Build the control command that sets the offset from log timestamps to Unix time."""
    return control_command(CLOCK, b"%d" % correction_ms)
