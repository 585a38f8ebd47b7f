"""CLIENT TRACKING, CACHING, PAUSE and UNBLOCK: the subcommands that need keys.

Responsible for reading their arguments. `tracking`, `gate` and `waiting` carry them out, and
`leto.server.clients.client_command` serves all other subcommands.
"""

from typing import Final

from leto.kv import errors, help_or_error
from leto.resp import NULL_ARRAY, OK, ErrorReply, MapReply, Reply, Request, SetReply, parse_integer
from leto.server.clients import client_command
from leto.server.clients.auth import AccessControl
from leto.server.clients.connection_state import TrackingState
from leto.server.clients.connections import ClientConnection
from leto.server.keys.blocked_clients import UNBLOCKED
from leto.server.keys.key_clients import KeyValueClientTable
from leto.server.world import ConnectionId

_CACHING_NEEDS_TRACKING: Final = ErrorReply(
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or"
    " OPTOUT mode enabled"
)
_MODE_SWITCH_ERROR: Final = (
    "You can't switch {} before disabling tracking for this client, and then re-enabling it with"
    " a different mode."
)


def client(
    clients: KeyValueClientTable,
    access: AccessControl,
    connection: ClientConnection,
    request: Request,
) -> Reply:
    """CLIENT subcommand [argument ...]."""
    match request[1].upper(), request[2:]:
        case b"UNBLOCK", (client_id, *reason) if len(reason) <= 1:
            return _unblock(clients, client_id, *reason)
        case b"PAUSE", (timeout, *mode) if len(mode) <= 1:
            return _pause(clients, connection, timeout, *mode)
        case b"UNPAUSE", ():
            clients.interceptors.end_pause()
            return OK
        case b"GETREDIR", ():
            return -1 if connection.tracking is None else connection.tracking.redirect_client_id
        case b"TRACKINGINFO", ():
            return _tracking_info(connection.tracking)
        case b"TRACKING", (switch, *words):
            return _set_tracking(clients, connection, switch, words)
        case b"CACHING", (answer,):
            return _set_caching(connection.tracking, answer)
        case ((b"CACHING" | b"PAUSE" | b"TRACKING" | b"UNBLOCK" | b"UNPAUSE"), _):
            return help_or_error(request)
    return client_command.client(clients, access, connection, request)


def _set_tracking(
    clients: KeyValueClientTable, connection: ClientConnection, switch: bytes, words: list[bytes]
) -> Reply:
    """TRACKING ON | OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]."""
    wanted = _parse_tracking_options(clients, words)
    if isinstance(wanted, ErrorReply):
        return wanted
    if switch.upper() == b"OFF":
        clients.tracking.disable(connection)
        return OK
    if switch.upper() != b"ON":
        return errors.SYNTAX
    rejection = _check_tracking_options(connection.tracking, wanted)
    if rejection is not None:
        return ErrorReply(f"ERR {rejection}")
    old = connection.tracking
    if wanted.is_broadcast:
        wanted.prefixes = {**(old.prefixes if old else {}), **(wanted.prefixes or {b"": None})}
    if old is not None:
        wanted.keys = old.keys
    clients.tracking.enable(connection, wanted)
    return OK


def _parse_tracking_options(
    clients: KeyValueClientTable, words: list[bytes]
) -> TrackingState | ErrorReply:
    wanted = TrackingState()
    rest = iter(words)
    for word in rest:
        match word.upper():
            case b"REDIRECT" if (text := next(rest, None)) is not None:
                if wanted.redirect_client_id:
                    return ErrorReply("ERR A client can only redirect to a single other client")
                number = parse_integer(text)
                if number is None:
                    return errors.NOT_AN_INTEGER
                if ConnectionId(number) not in clients.connected:
                    return ErrorReply("ERR The client ID you want redirect to does not exist")
                wanted.redirect_client_id = number
            case b"PREFIX" if (prefix := next(rest, None)) is not None:
                wanted.prefixes[prefix] = None
            case b"BCAST":
                wanted.is_broadcast = True
            case b"OPTIN":
                wanted.is_opt_in = True
            case b"OPTOUT":
                wanted.is_opt_out = True
            case b"NOLOOP":
                wanted.is_noloop = True
            case _:
                return errors.SYNTAX
    return wanted


def _check_tracking_options(old: TrackingState | None, wanted: TrackingState) -> str | None:
    """Why a client cannot have that, beside what it has."""
    if wanted.prefixes and not wanted.is_broadcast:
        return "PREFIX option requires BCAST mode to be enabled"
    if old is not None and old.is_broadcast != wanted.is_broadcast:
        return _MODE_SWITCH_ERROR.format("BCAST mode on/off")
    if wanted.is_broadcast and (wanted.is_opt_in or wanted.is_opt_out):
        return "OPTIN and OPTOUT are not compatible with BCAST"
    if wanted.is_opt_in and wanted.is_opt_out:
        return "You can't specify both OPTIN mode and OPTOUT mode"
    if old is not None and (
        (wanted.is_opt_in and old.is_opt_out) or (wanted.is_opt_out and old.is_opt_in)
    ):
        return _MODE_SWITCH_ERROR.format("OPTIN/OPTOUT mode")
    given = list(wanted.prefixes)
    for number, prefix in enumerate(given):
        others = {"an existing": old.prefixes if old else (), "another provided": given[:number]}
        for kind, prefixes in others.items():
            for other in prefixes:
                if prefix != other and (prefix.startswith(other) or other.startswith(prefix)):
                    pair = (prefix, other) if kind == "an existing" else (other, prefix)
                    first, second = [one.decode("utf-8", "surrogateescape") for one in pair]
                    return (
                        f"Prefix '{first}' overlaps with {kind} prefix '{second}'."
                        " Prefixes for a single client must not overlap."
                    )
    return None


def _set_caching(tracked: TrackingState | None, answer: bytes) -> Reply:
    """CACHING YES | NO: the next command is not like the others."""
    if tracked is None:
        return _CACHING_NEEDS_TRACKING
    modes = {b"YES": (tracked.is_opt_in, "OPTIN"), b"NO": (tracked.is_opt_out, "OPTOUT")}
    if answer.upper() not in modes:
        return errors.SYNTAX
    is_possible, mode = modes[answer.upper()]
    if not is_possible:
        word = answer.decode().upper()
        return ErrorReply(
            f"ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode."
        )
    tracked.has_caching_override = True
    return OK


def _tracking_info(tracked: TrackingState | None) -> Reply:
    if tracked is None:
        return MapReply.of({b"flags": SetReply((b"off",)), b"redirect": -1, b"prefixes": ()})
    flags = {
        b"on": True,
        b"bcast": tracked.is_broadcast,
        b"optin": tracked.is_opt_in,
        b"caching-yes": tracked.is_opt_in and tracked.has_caching_override,
        b"optout": tracked.is_opt_out,
        b"caching-no": tracked.is_opt_out and tracked.has_caching_override,
        b"noloop": tracked.is_noloop,
        b"broken_redirect": tracked.is_redirect_broken,
    }
    return MapReply.of(
        {
            b"flags": SetReply(tuple([flag for flag, is_so in flags.items() if is_so])),
            b"redirect": tracked.redirect_client_id,
            b"prefixes": tuple(tracked.prefixes),
        }
    )


def _unblock(clients: KeyValueClientTable, client_id: bytes, reason: bytes = b"TIMEOUT") -> Reply:
    number = parse_integer(client_id)
    if reason.upper() not in {b"TIMEOUT", b"ERROR"}:
        return ErrorReply("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if number is None:
        return errors.NOT_AN_INTEGER
    other = clients.connected.get(ConnectionId(number))
    if other is None or other.blocked is None:
        return 0
    other.blocked.unblock(NULL_ARRAY if reason.upper() == b"TIMEOUT" else UNBLOCKED)
    return 1


def _pause(
    clients: KeyValueClientTable, connection: ClientConnection, timeout: bytes, mode: bytes = b"ALL"
) -> Reply:
    if mode.upper() not in {b"WRITE", b"ALL"}:
        return ErrorReply("ERR CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_integer(timeout)
    if timeout_ms is None:
        return errors.TIMEOUT_NOT_AN_INTEGER
    if timeout_ms < 0:
        return errors.NEGATIVE_TIMEOUT
    clients.interceptors.pause(connection, timeout_ms, with_reads=mode.upper() == b"ALL")
    return OK
