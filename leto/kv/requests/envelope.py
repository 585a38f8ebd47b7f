"""What stands before a client's command in the log, two words each.

    DATABASE number    it is for another database than 0; the server writes it after SELECT
    FORWARDED ticket   a node of an earlier version has passed it on, and knows it by the ticket
    LEAN refusal       in this script, commands that may make the data larger get that error
    AS user            this user sent the script or SESSION command; a script obeys the user's rules

They stand in this order. None is a client's command, nor are the words behind `DATABASE 0` with which
the server has the machine do something by itself, which are here, too.
"""

from typing import Final

from leto.control_commands import DATABASE
from leto.resp import Request

FORWARDED: Final = b"FORWARDED"
DENY_GROWTH: Final = b"LEAN"
AS_USER: Final = b"AS"

OUTCOME: Final = b"OUTCOME"
"""`DATABASE 0 OUTCOME has-read reply writes [session number waiting-from [user]]`: see `leto.kv.script_effects`."""

COMPARE: Final = b"COMPARE"
"""`DATABASE 0 COMPARE number [node-id ...]`: nodes compare what they hold here, or take it over."""

WATCH: Final = b"WATCH"
"""`DATABASE number WATCH key [key ...]`, as a read: the keys' tokens for the server to keep."""

CHANGE_USERS: Final = b"USERS"
"""`DATABASE 0 USERS SETUSER name rule ...` or `... DELUSER name ...`: see `leto.kv.acl`."""

CHANGE_SETTINGS: Final = b"SETTINGS"
"""`DATABASE 0 SETTINGS name value [name value ...]`: what CONFIG SET sets for all nodes; of level 3."""

RELAYED: Final = b"RELAYED"
"""`DATABASE 0 RELAYED (PUBLISH | SPUBLISH) channel message`: a message of another group's client; of level 5."""

_ENVELOPE_PREFIXES: Final = frozenset([DATABASE, FORWARDED, DENY_GROWTH, AS_USER])


def unwrap_envelope(request: Request) -> Request:
    """The command itself."""
    while request[0] in _ENVELOPE_PREFIXES:
        request = request[2:]
    return request


def user_in(request: Request) -> bytes | None:
    """Return the user that `AS` names, or None if the request has no `AS`."""
    while request[0] in _ENVELOPE_PREFIXES:
        if request[0] == AS_USER:
            return request[1]
        request = request[2:]
    return None


def in_database(number: int, request: Request) -> Request:
    """Wrap a request so that the machine executes it in the database of this number."""
    return (DATABASE, b"%d" % number, *request) if number else request
