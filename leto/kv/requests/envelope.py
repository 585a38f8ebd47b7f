"""The envelope of a request in the log: prefixes of two arguments each, before the command.

    DATABASE index     the database that the client has selected, if it is not 0
    FORWARDED ticket   forwarded by a node of an earlier release, which identifies it by the ticket
    LEAN error         commands in this script that can add data fail with this error
    AS user            the sender of a script or SESSION command; a script obeys the user's rules

The prefixes appear in this order. This module also defines control commands, which the server
writes after `DATABASE 0`. Neither the prefixes nor the control commands are commands for clients.
"""

from typing import Final

from leto.control_commands import DATABASE
from leto.resp import Request

FORWARDED: Final = b"FORWARDED"
DENY_GROWTH: Final = b"LEAN"
AS_USER: Final = b"AS"

OUTCOME: Final = b"OUTCOME"
"""The effects of a script: see `leto.kv.script_effects`.

`DATABASE 0 OUTCOME has-read reply writes [session number waiting-from [user]]`
"""

COMPARE: Final = b"COMPARE"
"""A consistency check at this point in the log, which repairs the listed nodes.

`DATABASE 0 COMPARE check-id [node-id ...]`
"""

WATCH: Final = b"WATCH"
"""A read that returns the WATCH tokens of keys, which the server keeps until EXEC.

`DATABASE index WATCH key [key ...]`
"""

CHANGE_USERS: Final = b"USERS"
"""A change of ACL users: see `leto.kv.acl`.

`DATABASE 0 USERS SETUSER name rule ...` or `DATABASE 0 USERS DELUSER name ...`
"""

CHANGE_SETTINGS: Final = b"SETTINGS"
"""A cluster-wide CONFIG SET. It requires command level 3.

`DATABASE 0 SETTINGS name value [name value ...]`
"""

RELAYED: Final = b"RELAYED"
"""A Pub/Sub message that was published on another shard. It requires command level 5.

`DATABASE 0 RELAYED (PUBLISH | SPUBLISH) channel message`
"""

EVICT: Final = b"EVICT"
"""The eviction of keys that still have these WATCH tokens. It requires command level 7.

`DATABASE 0 EVICT database-index key token [key token ...]`
"""

_ENVELOPE_PREFIXES: Final = frozenset([DATABASE, FORWARDED, DENY_GROWTH, AS_USER])
_DB_INDEXES: Final = {b"%d" % index: index for index in range(16)}  # faster than `int`


def unwrap_envelope(request: Request) -> Request:
    """Return the request without its envelope prefixes."""
    while request[0] in _ENVELOPE_PREFIXES:
        request = request[2:]
    return request


def skip_envelope(request: Request, start: int) -> int:
    """Return the index after the prefixes at `start`. It may be beyond the end of the request."""
    while start < len(request) and request[start] in _ENVELOPE_PREFIXES:
        start += 2
    return start


def username_in_envelope(request: Request) -> bytes | None:
    """Return the user that `AS` names, or None if the request has no `AS`."""
    while request[0] in _ENVELOPE_PREFIXES:
        if request[0] == AS_USER:
            return request[1]
        request = request[2:]
    return None


def in_database(db_index: int, request: Request) -> Request:
    """Add a `DATABASE` prefix to a request, unless the database index is 0."""
    return (DATABASE, b"%d" % db_index, *request) if db_index else request


def split_database(request: Request) -> tuple[int, Request]:
    """Return a request's database index, and the request without its `DATABASE` prefix."""
    if request[0] == DATABASE:
        db_index = _DB_INDEXES.get(request[1])
        return int(request[1]) if db_index is None else db_index, request[2:]
    return 0, request
