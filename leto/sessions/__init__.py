"""Exactly-once client sessions (§6.3): a command that comes again is performed once.

Reading order: `table` (the sessions, and what they were answered), `machine` (a state
machine around a state machine), `client` (the commands that it takes, and their numbers),
`snapshot` (the table's bytes); `idempotency_keys` (calls that are known by a name, and not by a session).
"""

from leto.sessions.client import Session, close, perform, register, registered, reply_of
from leto.sessions.idempotency_keys import NamedAnswers
from leto.sessions.machine import Sessions
from leto.sessions.table import (
    COMMANDS_IN_FLIGHT_MAX,
    SESSION_TTL_MS,
    SESSIONS_MAX,
    Reply,
    SessionTable,
    Verdict,
)

__all__ = [
    "COMMANDS_IN_FLIGHT_MAX",
    "SESSIONS_MAX",
    "SESSION_TTL_MS",
    "NamedAnswers",
    "Reply",
    "Session",
    "SessionTable",
    "Sessions",
    "Verdict",
    "close",
    "perform",
    "register",
    "registered",
    "reply_of",
]
