"""The CLIENT subcommands that involve keys: TRACKING, CACHING, PAUSE, UNBLOCK and related ones.

This module parses their arguments; `tracking`, `interceptors` and `blocked_clients` do the work.
`leto.server.clients.client_command` serves all other subcommands.
"""

from typing import Final

from leto.kv import errors, help_or_error
from leto.resp import NULL_ARRAY, OK, ErrorReply, MapReply, Reply, Request, SetReply, parse_integer
from leto.server.clients import client_command
from leto.server.clients.auth import AccessControl
from leto.server.clients.client_memory import STATE_MEMORY_EXCEEDED, StateKind
from leto.server.clients.connection_state import TrackingState
from leto.server.clients.connections import ClientConnection
from leto.server.keys.blocked_clients import UNBLOCKED
from leto.server.keys.key_clients import KeyValueClientTable

_CACHING_NEEDS_TRACKING: Final = ErrorReply(
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or"
    " OPTOUT mode enabled"
)
_PREFIX_BYTES: Final = 100  # the memory of a tracked prefix, apart from its text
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
    """Execute a CLIENT subcommand, delegating those that involve no keys, and return its reply."""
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
        case b"TRACKING", (switch, *options):
            return _set_tracking(clients, connection, switch, options)
        case b"CACHING", (choice,):
            return _set_caching(connection.tracking, choice)
        case ((b"CACHING" | b"PAUSE" | b"TRACKING" | b"UNBLOCK" | b"UNPAUSE"), _):
            return help_or_error(request)
    return client_command.client(clients, access, connection, request)


def _set_tracking(
    clients: KeyValueClientTable, connection: ClientConnection, switch: bytes, options: list[bytes]
) -> Reply:
    """Serve CLIENT TRACKING ON or OFF. Enabling it again keeps the tracked keys and prefixes."""
    requested = _parse_tracking_options(clients, options)
    if isinstance(requested, ErrorReply):
        return requested
    if switch.upper() == b"OFF":
        clients.tracking.disable(connection)
        return OK
    if switch.upper() != b"ON":
        return errors.SYNTAX
    rejection = _check_tracking_options(connection.tracking, requested)
    if rejection is not None:
        return ErrorReply(f"ERR {rejection}")
    current = connection.tracking
    if requested.is_broadcast:
        requested.prefixes = {
            **(current.prefixes if current else {}),
            **(requested.prefixes or {b"": None}),
        }
    size_bytes = sum(map(len, requested.prefixes)) + len(requested.prefixes) * _PREFIX_BYTES
    if not connection.memory.try_resize(StateKind.TRACKED_PREFIXES, size_bytes):
        return STATE_MEMORY_EXCEEDED
    if current is not None:
        requested.keys = current.keys
    clients.tracking.enable(connection, requested)
    clients.cache_outages.start()
    return OK


def _parse_tracking_options(
    clients: KeyValueClientTable, options: list[bytes]
) -> TrackingState | ErrorReply:
    """Parse the options of CLIENT TRACKING into a new state, or return an error reply."""
    requested = TrackingState()
    remaining = iter(options)
    for option in remaining:
        match option.upper():
            case b"REDIRECT" if (client_id_text := next(remaining, None)) is not None:
                if requested.redirect_client_id:
                    return ErrorReply("ERR A client can only redirect to a single other client")
                client_id = parse_integer(client_id_text)
                if client_id is None:
                    return errors.NOT_AN_INTEGER
                if (target := clients.find(client_id)) is None:
                    return ErrorReply("ERR The client ID you want redirect to does not exist")
                requested.redirect_client_id = client_id
                requested.redirect_connection_id = target.id
            case b"PREFIX" if (prefix := next(remaining, None)) is not None:
                requested.prefixes[prefix] = None
            case b"BCAST":
                requested.is_broadcast = True
            case b"OPTIN":
                requested.is_opt_in = True
            case b"OPTOUT":
                requested.is_opt_out = True
            case b"NOLOOP":
                requested.is_noloop = True
            case _:
                return errors.SYNTAX
    return requested


def _check_tracking_options(current: TrackingState | None, requested: TrackingState) -> str | None:
    """Return the error text if the requested options conflict, or None if they are valid.

    They may conflict with each other, or with the client's `current` tracking state.
    """
    if requested.prefixes and not requested.is_broadcast:
        return "PREFIX option requires BCAST mode to be enabled"
    if current is not None and current.is_broadcast != requested.is_broadcast:
        return _MODE_SWITCH_ERROR.format("BCAST mode on/off")
    if requested.is_broadcast and (requested.is_opt_in or requested.is_opt_out):
        return "OPTIN and OPTOUT are not compatible with BCAST"
    if requested.is_opt_in and requested.is_opt_out:
        return "You can't specify both OPTIN mode and OPTOUT mode"
    if current is not None and (
        (requested.is_opt_in and current.is_opt_out) or (requested.is_opt_out and current.is_opt_in)
    ):
        return _MODE_SWITCH_ERROR.format("OPTIN/OPTOUT mode")
    return _check_prefixes(current, list(requested.prefixes))


def _check_prefixes(current: TrackingState | None, new_prefixes: list[bytes]) -> str | None:
    """Return the error text if a new prefix overlaps with another one of the client, else None."""
    for position, prefix in enumerate(new_prefixes):
        prefixes_by_origin = {
            "an existing": current.prefixes if current else (),
            "another provided": new_prefixes[:position],
        }
        for origin, prefixes in prefixes_by_origin.items():
            for other_prefix in prefixes:
                if prefix != other_prefix and (
                    prefix.startswith(other_prefix) or other_prefix.startswith(prefix)
                ):
                    pair = (
                        (prefix, other_prefix)
                        if origin == "an existing"
                        else (other_prefix, prefix)
                    )
                    first, second = [
                        raw_prefix.decode("utf-8", "surrogateescape") for raw_prefix in pair
                    ]
                    return (
                        f"Prefix '{first}' overlaps with {origin} prefix '{second}'."
                        " Prefixes for a single client must not overlap."
                    )
    return None


def _set_caching(tracking: TrackingState | None, choice: bytes) -> Reply:
    """Serve CLIENT CACHING YES or NO, which overrides OPTIN or OPTOUT for the next command."""
    if tracking is None:
        return _CACHING_NEEDS_TRACKING
    modes = {b"YES": (tracking.is_opt_in, "OPTIN"), b"NO": (tracking.is_opt_out, "OPTOUT")}
    if choice.upper() not in modes:
        return errors.SYNTAX
    is_mode_active, mode = modes[choice.upper()]
    if not is_mode_active:
        choice_text = choice.decode().upper()
        return ErrorReply(
            f"ERR CLIENT CACHING {choice_text} is only valid when tracking is enabled in {mode} mode."
        )
    tracking.has_caching_override = True
    return OK


def _tracking_info(tracking: TrackingState | None) -> Reply:
    """Build the reply to CLIENT TRACKINGINFO."""
    if tracking is None:
        return MapReply.of({b"flags": SetReply((b"off",)), b"redirect": -1, b"prefixes": ()})
    flags = {
        b"on": True,
        b"bcast": tracking.is_broadcast,
        b"optin": tracking.is_opt_in,
        b"caching-yes": tracking.is_opt_in and tracking.has_caching_override,
        b"optout": tracking.is_opt_out,
        b"caching-no": tracking.is_opt_out and tracking.has_caching_override,
        b"noloop": tracking.is_noloop,
        b"broken_redirect": tracking.is_redirect_broken,
    }
    return MapReply.of(
        {
            b"flags": SetReply(tuple([flag for flag, is_set in flags.items() if is_set])),
            b"redirect": tracking.redirect_client_id,
            b"prefixes": tuple(tracking.prefixes),
        }
    )


def _unblock(clients: KeyValueClientTable, client_id: bytes, reason: bytes = b"TIMEOUT") -> Reply:
    """Serve CLIENT UNBLOCK: return 1 if the client with that id was blocked, and otherwise 0."""
    parsed_id = parse_integer(client_id)
    if reason.upper() not in {b"TIMEOUT", b"ERROR"}:
        return ErrorReply("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if parsed_id is None:
        return errors.NOT_AN_INTEGER
    target = clients.find(parsed_id)
    if target is None or target.blocked is None:
        return 0
    target.blocked.unblock(NULL_ARRAY if reason.upper() == b"TIMEOUT" else UNBLOCKED)
    return 1


def _pause(
    clients: KeyValueClientTable, connection: ClientConnection, timeout: bytes, mode: bytes = b"ALL"
) -> Reply:
    """Serve CLIENT PAUSE: suspend all commands, or only writes, for `timeout` milliseconds."""
    if mode.upper() not in {b"WRITE", b"ALL"}:
        return ErrorReply("ERR CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_integer(timeout)
    if timeout_ms is None:
        return errors.TIMEOUT_NOT_AN_INTEGER
    if timeout_ms < 0:
        return errors.NEGATIVE_TIMEOUT
    clients.interceptors.pause(connection, timeout_ms, with_reads=mode.upper() == b"ALL")
    return OK
