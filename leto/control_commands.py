"""What the log itself tells a state machine, between the requests of clients.

    DATABASE 0 LEVEL number            every node follows commands of that level
    DATABASE 0 CLOCK milliseconds      from here on, Unix time is that much more than the log's stamps

A node that does not know a request would skip it, and hold other data from then on. So every node says
which command level it follows, and a leader takes a newer request only when all members follow its level.
"""

from typing import Final

COMMAND_LEVEL: Final = 6
"""The level of this version: every command of `leto.kv`, as it is there.

A write that comes after a release begins a new level; so does an option of an older command
(`leto.kv.required_command_level`), and whatever a write stores or answers otherwise.
"""

CONTROL_COMMANDS_LEVEL: Final = 2
"""The level of the nodes that know the requests which servers make: these words, `FORWARDED`, `AS`, transactions
and the words of `leto.kv.machine`.
"""

SHARDING_LEVEL: Final = 5
"""The level of the nodes that know groups: see `leto.kv.sharding`."""

SESSION_OWNERS_LEVEL: Final = 6
"""The level from which a session belongs to the user who opened it: see `leto.kv.requests.sessions`."""

EXACT_SESSION_REPLIES_LEVEL: Final = 6
"""The level from which replies in a session keep the digits that do not fit into a double."""

PROGRAMS_LEVEL: Final = 4
"""The last level that has changed something for the state machines of programs. Their logs need no higher one."""

DATABASE: Final = b"DATABASE"
LEVEL: Final = b"LEVEL"
CLOCK: Final = b"CLOCK"


def control_command(*words: bytes) -> tuple[bytes, ...]:
    """A request of the server's own, which no client can send."""
    return (DATABASE, b"0", *words)


def level_command(level: int) -> tuple[bytes, ...]:
    """Say that every node follows this command level."""
    return control_command(LEVEL, b"%d" % level)


def clock_command(correction_ms: int) -> tuple[bytes, ...]:
    """Say by how much Unix time is more than the stamps."""
    return control_command(CLOCK, b"%d" % correction_ms)
