"""The filters of CLIENT LIST and CLIENT KILL."""

from collections.abc import Callable
from functools import partial
from typing import Final

import attrs

from leto.kv import DATABASE_COUNT, errors
from leto.resp import ErrorReply, Request, parse_integer
from leto.server.clients.auth import AccessControl
from leto.server.clients.client_info import format_client_flags, format_local_address
from leto.server.clients.connections import ClientConnection

type ClientPredicate = Callable[[ClientConnection], bool]

_TYPES: Final = (b"normal", b"master", b"primary", b"replica", b"slave", b"pubsub")
# All client flags of Redis. Leto's connections never have most of them.
_FLAGS: Final = frozenset("ABIMNOPRSTUbcdeirtux")
_SECOND_US: Final = 1_000_000
_NEGATION_PREFIX: Final = b"NOT-"
# For each equality filter, the function that gets the value to compare from a connection.
_FIELD_GETTERS: Final[dict[bytes, Callable[[ClientConnection], bytes]]] = {
    b"ADDR": lambda client: client.remote_address.encode(),
    b"LADDR": lambda client: format_local_address(client).encode(),
    b"IP": lambda client: client.remote_address.rpartition(":")[0].strip("[]").encode(),
    b"NAME": lambda client: client.client_name,
    b"LIB-NAME": lambda client: client.library_info.get("lib-name", b""),
    b"LIB-VER": lambda client: client.library_info.get("lib-ver", b""),
    b"USER": lambda client: client.identity.name,
}


@attrs.define
class ClientFilters:
    """The filters of one request. If a filter is given twice, the last one wins."""

    skips_caller: bool  # SKIPME
    predicates: dict[bytes, ClientPredicate] = attrs.field(factory=dict)

    def matches(self, connection: ClientConnection, caller: ClientConnection) -> bool:
        """Return whether `connection` matches all filters of the request that `caller` has sent."""
        is_skipped = self.skips_caller and connection is caller
        return not is_skipped and all(
            predicate(connection) for predicate in self.predicates.values()
        )


def parse_filters(
    access: AccessControl, args: Request, *, skips_caller: bool
) -> ClientFilters | ErrorReply:
    """Parse `filter value [filter value ...]`; return the filters, or an error reply.

    ID and NOT-ID take one or more values. `skips_caller` is the default of SKIPME.
    """
    filters, position = ClientFilters(skips_caller), 0
    while position < len(args):
        name = args[position].upper()
        base_name = name.removeprefix(_NEGATION_PREFIX)
        value_count = _count_ids(args, position + 1) if base_name == b"ID" else 1
        values = args[position + 1 : position + 1 + value_count]
        if not values:
            return errors.SYNTAX
        if name == b"SKIPME" and values[0].upper() in {b"YES", b"NO"}:
            filters.skips_caller = values[0].upper() == b"YES"
        else:
            predicate = _parse_predicate(access, name, base_name, values)
            if isinstance(predicate, ErrorReply):
                return predicate
            filters.predicates[name] = (
                predicate if name == base_name else partial(_does_not_match, predicate)
            )
        position += 1 + value_count
    return filters


def _does_not_match(predicate: ClientPredicate, connection: ClientConnection) -> bool:
    return not predicate(connection)


def _count_ids(args: Request, start: int) -> int:
    """Return how many values an ID filter has: the one at `start`, and the integers after it."""
    end = start + 1
    while end < len(args) and parse_integer(args[end]) is not None:
        end += 1
    return end - start


def _parse_predicate(
    access: AccessControl, name: bytes, base_name: bytes, values: Request
) -> ClientPredicate | ErrorReply:
    """Build the predicate for one filter, or return an error reply if the filter is invalid.

    `base_name` is the filter's `name` without a NOT- prefix. The caller applies the negation.
    """
    value = values[0]
    value_text = value.decode("utf-8", "surrogateescape")
    match base_name:
        case b"ID":
            return _id_predicate(values)
        case b"TYPE":
            return _type_predicate(value)
        case b"FLAGS":
            return _flags_predicate(name.decode(), value_text)
        case b"DB":
            return _database_predicate(name.decode(), value)
        case b"MAXAGE" | b"IDLE" if name == base_name:
            return _min_duration_predicate(base_name.decode().lower(), value)
        case b"USER" if value not in access.users:
            return ErrorReply(f"ERR No such user '{value_text}'")
        case _ if base_name in _FIELD_GETTERS:
            return lambda connection: _FIELD_GETTERS[base_name](connection) == value
        case _:
            return errors.SYNTAX


def _id_predicate(values: Request) -> ClientPredicate | ErrorReply:
    """Build the ID filter, which matches connections with any of these client ids."""
    ids = [parse_integer(value) for value in values]
    if any(client_id is None or client_id < 1 for client_id in ids):
        return ErrorReply("ERR client-id should be greater than 0")
    return lambda connection: connection.client_id in ids


def _type_predicate(name: bytes) -> ClientPredicate | ErrorReply:
    """Build the TYPE filter. Every Leto connection has the type `normal` or `pubsub`."""
    if name.lower() not in _TYPES:
        type_text = name.decode("utf-8", "surrogateescape")
        return ErrorReply(f"ERR Unknown client type '{type_text}'")
    return lambda connection: name.lower() == (b"pubsub" if connection.subscriptions else b"normal")


def _flags_predicate(name: str, flags: str) -> ClientPredicate | ErrorReply:
    """Build the FLAGS filter, which matches connections that have all the given flags."""
    if not _FLAGS.issuperset(flags):
        filter_description = "the provided filter" if name == "FLAGS" else f"the {name} filter"
        return ErrorReply(f"ERR Unknown flags found in {filter_description}: {flags}")
    return lambda connection: set(flags).issubset(format_client_flags(connection))


def _database_predicate(name: str, value: bytes) -> ClientPredicate | ErrorReply:
    """Build the DB filter, which matches connections that have selected the given database."""
    db_index = parse_integer(value)
    if db_index is None:
        return ErrorReply(f"ERR {name} is not an integer or out of range")
    if not 0 <= db_index < DATABASE_COUNT:
        return ErrorReply(f"ERR {name} number should be between 0 and {DATABASE_COUNT - 1}")
    return lambda connection: connection.db_index == db_index


def _min_duration_predicate(name: str, value: bytes) -> ClientPredicate | ErrorReply:
    """Build the MAXAGE or IDLE filter: the age or idle time is at least `value` seconds."""
    seconds = parse_integer(value)
    if seconds is None:
        return ErrorReply(f"ERR {name} is not an integer or out of range")
    if seconds < 1:
        return ErrorReply(f"ERR {name} should be greater than 0")
    min_us = seconds * _SECOND_US
    return lambda connection: (
        (connection.age_us if name == "maxage" else connection.idle_us) >= min_us
    )
