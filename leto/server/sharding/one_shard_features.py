"""The features that would silently cover only one shard, such as tracking and keyspace events.

With `-standalone`, a cluster of several shards rejects them. Until its first split, a node counts
their uses, so that `leto split` can name what the split would end.
"""

import re
from collections.abc import Iterable
from typing import Final

import attrs

from leto.resp import ErrorReply, Request
from leto.server.clients.connection_state import ClientState, SubscriptionKind

ONE_SHARD_COMMANDS: Final = frozenset({"client", "psubscribe", "subscribe", "swapdb", "sync"})
"""The commands for which `feature_used_by` may find a feature."""

KEYLESS_SCRIPTS: Final = "keyless_scripts"
"""The name in INFO of scripts that use data, but declare no keys. A split does not reject them."""

_KEYSPACE_CHANNEL_PREFIXES: Final = (b"__keyspace@", b"__keyevent@")
_WILDCARD: Final = re.compile(rb"[*?\[\\]")
_PER_SHARD_REMEDY: Final = "connect to each shard through a node that runs without -standalone"


@attrs.frozen
class Feature:
    """A feature's name in INFO, and the error that it gets after a split."""

    name: str
    error: ErrorReply


_SWAPDB: Final = Feature(
    "swapdb",
    ErrorReply(
        "ERR SWAPDB cannot be atomic across shards: let the application SELECT the other database,"
        f" or {_PER_SHARD_REMEDY}"
    ),
)
_SYNC: Final = Feature(
    "sync",
    ErrorReply(
        "ERR SYNC would send the keys of only one shard: use `leto export` or `leto backup`"
    ),
)
_TRACKING: Final = Feature(
    "tracking",
    ErrorReply(
        "ERR CLIENT TRACKING would miss the changes in other shards: turn client-side caching off,"
        f" or {_PER_SHARD_REMEDY}"
    ),
)
_KEYSPACE_EVENTS: Final = Feature(
    "keyspace_events",
    ErrorReply(
        f"ERR keyspace events would come from only one shard: use PUBLISH, or {_PER_SHARD_REMEDY}"
    ),
)


def feature_used_by(command_name: str, request: Request) -> Feature | None:
    """Return the feature that a request without an envelope uses, if any."""
    match command_name:
        case "swapdb":
            return _SWAPDB
        case "sync":
            return _SYNC
        case "client" if [arg.upper() for arg in request[1:3]] == [b"TRACKING", b"ON"]:
            return _TRACKING
        case "subscribe" if _has_keyspace_channel(request[1:]):
            return _KEYSPACE_EVENTS
        case "psubscribe" if _has_keyspace_pattern(request[1:]):
            return _KEYSPACE_EVENTS
        case _:
            return None


def features_in_use(client: ClientState) -> list[Feature]:
    """Return the features that a client has turned on."""
    features = [] if client.tracking is None else [_TRACKING]
    channels = client.subscriptions.get(SubscriptionKind.CHANNEL, ())
    patterns = client.subscriptions.get(SubscriptionKind.PATTERN, ())
    if _has_keyspace_channel(channels) or _has_keyspace_pattern(patterns):
        features.append(_KEYSPACE_EVENTS)
    return features


def _has_keyspace_channel(channels: Iterable[bytes]) -> bool:
    return any(channel.startswith(_KEYSPACE_CHANNEL_PREFIXES) for channel in channels)


def _has_keyspace_pattern(patterns: Iterable[bytes]) -> bool:
    """Return whether a pattern is meant for keyspace events, as `__key*` is, but `*` is not."""
    for pattern in patterns:
        if pattern.startswith(b"__key"):
            prefix = _WILDCARD.split(pattern, 1)[0]
            if any(full.startswith(prefix[: len(full)]) for full in _KEYSPACE_CHANNEL_PREFIXES):
                return True
    return False
