"""The filters of CLIENT LIST and CLIENT KILL."""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

import attrs

from leto.kv import DATABASE_COUNT, errors
from leto.resp import ErrorReply, Request, parse_integer
from leto.server.clients.auth import AccessControl
from leto.server.clients.client_info import format_client_flags
from leto.server.clients.connections import ClientConnection

ClientPredicate: TypeAlias = Callable[[ClientConnection], bool]

_TYPES: Final = (b"normal", b"master", b"primary", b"replica", b"slave", b"pubsub")
# Redis's flags of clients; connections here never have most of them.
_FLAGS: Final = frozenset("ABIMNOPRSTUbcdeirtux")
_SECOND_US: Final = 1_000_000
_NEGATION_PREFIX: Final = b"NOT-"
# The value of a connection that each filter compares.
_FIELD_GETTERS: Final[dict[bytes, Callable[[ClientConnection], bytes]]] = {
    b"ADDR": lambda one: one.remote_address.encode(),
    b"LADDR": lambda one: one.local_address.encode(),
    b"IP": lambda one: one.remote_address.rpartition(":")[0].strip("[]").encode(),
    b"NAME": lambda one: one.client_name,
    b"LIB-NAME": lambda one: one.library_info.get("lib-name", b""),
    b"LIB-VER": lambda one: one.library_info.get("lib-ver", b""),
    b"USER": lambda one: one.identity.name,
}


@attrs.define
class ClientFilters:
    """All filters of a request; if one comes twice, the last counts."""

    skips_caller: bool  # SKIPME
    predicates: dict[bytes, ClientPredicate] = attrs.field(factory=dict)

    def matches(self, one: ClientConnection, asking: ClientConnection) -> bool:
        """Whether a connection fits all filters in the request of `asking`."""
        is_spared = self.skips_caller and one is asking
        return not is_spared and all(choice(one) for choice in self.predicates.values())


def parse_filters(
    access: AccessControl, words: Request, *, skips_caller: bool
) -> ClientFilters | ErrorReply:
    """Read `filter value [filter value ...]`; ID and NOT-ID have one value or more."""
    filters, at = ClientFilters(skips_caller), 0
    while at < len(words):
        name, values = words[at].upper(), words[at + 1 :]
        if not values:
            return errors.SYNTAX
        kind = name.removeprefix(_NEGATION_PREFIX)
        count = _count_leading_ids(values) if kind == b"ID" else 1
        if name == b"SKIPME" and values[0].upper() in {b"YES", b"NO"}:
            filters.skips_caller = values[0].upper() == b"YES"
        else:
            choice = _parse_predicate(access, name, kind, values[:count])
            if isinstance(choice, ErrorReply):
                return choice
            filters.predicates[name] = choice if name == kind else partial(_does_not_match, choice)
        at += 1 + count
    return filters


def _does_not_match(choice: ClientPredicate, one: ClientConnection) -> bool:
    return not choice(one)


def _count_leading_ids(values: Request) -> int:
    """Count the ids, of which there is at least one."""
    count = 1
    while count < len(values) and parse_integer(values[count]) is not None:
        count += 1
    return count


def _parse_predicate(
    access: AccessControl, name: bytes, kind: bytes, values: Request
) -> ClientPredicate | ErrorReply:
    value = values[0]
    shown = value.decode("utf-8", "surrogateescape")
    match kind:
        case b"ID":
            return _id_predicate(values)
        case b"TYPE":
            return _type_predicate(value)
        case b"FLAGS":
            return _flags_predicate(name.decode(), shown)
        case b"DB":
            return _database_predicate(name.decode(), value)
        case b"MAXAGE" | b"IDLE" if name == kind:
            return _min_duration_predicate(kind.decode().lower(), value)
        case b"USER" if value not in access.users:
            return ErrorReply(f"ERR No such user '{shown}'")
        case _ if kind in _FIELD_GETTERS:
            return lambda one: _FIELD_GETTERS[kind](one) == value
        case _:
            return errors.SYNTAX


def _id_predicate(values: Request) -> ClientPredicate | ErrorReply:
    ids = [parse_integer(value) for value in values]
    if any(number is None or number < 1 for number in ids):
        return ErrorReply("ERR client-id should be greater than 0")
    return lambda one: one.id in ids


def _type_predicate(name: bytes) -> ClientPredicate | ErrorReply:
    if name.lower() not in _TYPES:
        shown = name.decode("utf-8", "surrogateescape")
        return ErrorReply(f"ERR Unknown client type '{shown}'")
    return lambda one: name.lower() == (b"pubsub" if one.subscriptions else b"normal")


def _flags_predicate(name: str, flags: str) -> ClientPredicate | ErrorReply:
    if not _FLAGS.issuperset(flags):
        where = "the provided filter" if name == "FLAGS" else f"the {name} filter"
        return ErrorReply(f"ERR Unknown flags found in {where}: {flags}")
    return lambda one: set(flags).issubset(format_client_flags(one))


def _database_predicate(name: str, value: bytes) -> ClientPredicate | ErrorReply:
    number = parse_integer(value)
    if number is None:
        return ErrorReply(f"ERR {name} is not an integer or out of range")
    if not 0 <= number < DATABASE_COUNT:
        return ErrorReply(f"ERR {name} number should be between 0 and {DATABASE_COUNT - 1}")
    return lambda one: one.db_index == number


def _min_duration_predicate(name: str, value: bytes) -> ClientPredicate | ErrorReply:
    """Fit connections that are this old, or idle for this long, in seconds."""
    seconds = parse_integer(value)
    if seconds is None:
        return ErrorReply(f"ERR {name} is not an integer or out of range")
    if seconds < 1:
        return ErrorReply(f"ERR {name} should be greater than 0")
    least_us = seconds * _SECOND_US
    return lambda one: (one.age_us if name == "maxage" else one.idle_us) >= least_us
