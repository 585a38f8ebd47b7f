"""Random changes of the parameters that `CONFIG GET` reports, and the check that they arrive.

The parameters are taken from a running server, so a new one is drawn without a change here.

Invariant: in the end, every node has each acknowledged value of a cluster-wide switch.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Final

from leto.resp import OK, MapReply, Reply
from leto.server.admin.parameters import CROSS_SHARD_COMMANDS, INDEPENDENT_SHARDS, config_get
from leto_sim.systems.servers.clients.redis_client import flatten_reply
from leto_sim.systems.servers.observer import ServerIncarnation

OVERLOAD_POLICY: Final = b"overload-policy"
_SWITCHES: Final = {
    CROSS_SHARD_COMMANDS: b"yes",
    INDEPENDENT_SHARDS: b"yes",
    OVERLOAD_POLICY: b"wait",
}
_ENDS_CONNECTIONS: Final = "it ends connections, which the checks take for a server's mistake"
_HAS_OWN_ACTION: Final = "the actions `limit_memory` and `configure_eviction` set it"
EXCLUDED_PARAMETERS: Final[Mapping[bytes, str]] = {
    b"maxclients": _ENDS_CONNECTIONS,
    b"maxmemory-clients": _ENDS_CONNECTIONS,
    b"timeout": _ENDS_CONNECTIONS,
    b"requirepass": "the clients have no password; `connection-walk` sets one",
    b"maxmemory": _HAS_OWN_ACTION,
    b"maxmemory-eviction-dbs": _HAS_OWN_ACTION,
    b"maxmemory-eviction-keys": _HAS_OWN_ACTION,
    b"maxmemory-policy": _HAS_OWN_ACTION,
}
"""The parameters that `ParameterChanges` leaves alone, with the reasons."""


def parameters_of(node: ServerIncarnation) -> dict[bytes, bytes]:
    """Return what `CONFIG GET *` would reply at a node."""
    reply = config_get(node.server.status, (b"*",))
    assert isinstance(reply, MapReply), "the pattern is valid"
    parts = [part for part in flatten_reply(reply) if isinstance(part, bytes)]
    return dict(zip(parts[::2], parts[1::2], strict=True))


class ParameterChanges:
    """The record of the switches that were turned on. None is turned off again."""

    def __init__(self) -> None:
        self._acknowledged: dict[bytes, bytes] = {}

    def draw(
        self, rng: Random, node: ServerIncarnation
    ) -> tuple[bytes, bytes, Callable[[Sequence[Reply]], None]]:
        """Return a parameter, a value for it, and the callback for the reply to CONFIG SET."""
        current_values = parameters_of(node)
        names = [name for name in current_values if name not in EXCLUDED_PARAMETERS]
        name = rng.choice(rng.choice(([*_SWITCHES], names, names)))
        value = _SWITCHES.get(name) or _draw_value(rng, current_values[name])

        def on_replies(replies: Sequence[Reply]) -> None:
            if name in _SWITCHES and replies[0] == OK:
                self._acknowledged[name] = value

        return name, value, on_replies

    def are_in_effect(self, nodes: Sequence[ServerIncarnation]) -> bool:
        """Return whether all these nodes report the acknowledged values."""
        return not self._acknowledged or all(
            self._acknowledged.items() <= parameters_of(node).items() for node in nodes
        )


def _draw_value(rng: Random, current_value: bytes) -> bytes:
    """Draw a value of the same kind as the current one. It need not be valid."""
    if current_value.lstrip(b"-").isdigit():
        return rng.choice((b"0", b"1", b"2", b"-1", current_value))
    return rng.choice((b"yes", b"no") if current_value in (b"yes", b"no") else (b"KEA", b"x"))
