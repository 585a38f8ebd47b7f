"""The source servers of an import: a single Redis server, or the masters of a Redis Cluster.

This module discovers them, and stops their writes for the switchover. Writes are first paused, and
then rejected once the target has every acknowledged write.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import attrs

from leto.resp import ErrorReply
from leto.server.addresses import Address
from leto.server.node_info import parse_info
from leto_adapters.cluster_client.connection import (
    Client,
    Credentials,
    Unreachable,
    fetch_info,
    make_request,
)
from leto_adapters.errors import Failed
from leto_adapters.importing.replies import as_bytes, as_integer, as_tuple

UNREACHABLE_MIN_REPLICAS: Final = 1_000
"""A `min-replicas-to-write` that no server can satisfy, so that it rejects all writes."""

_REPLICA_CHAIN_MAX: Final = 10  # the longest chain of replicas that is followed to its master
_MIN_REPLICAS_OPTION: Final = "min-replicas-to-write"


@attrs.frozen
class Server:
    """The address and credentials of a source Redis server."""

    address: Address
    credentials: Credentials
    tls_flags: Sequence[str] = ()  # those with which redis-cli connects to it

    def connect(self) -> Client:
        """Open an authenticated connection to the server."""
        return Client(self.address, self.credentials)


@attrs.frozen
class Layout:
    """The servers that together hold all keys of the source."""

    # Each master's slot ranges, which are empty for a standalone server.
    slots: Mapping[Address, Sequence[tuple[int, int]]]
    epoch: str = ""  # Redis Cluster's epoch, which grows when slots change owner


def fetch_layout(seed: Server) -> Layout:
    """Discover the servers that hold the keys: `seed` alone, or its Redis Cluster's masters.

    Raises:
        Failed: A slot migration is in progress.
    """
    with seed.connect() as client:
        if fetch_info(client).get("cluster_enabled") != "1":
            return Layout({seed.address: ()})
        slots: dict[Address, list[tuple[int, int]]] = {}
        for slot_range in as_tuple(client.execute_checked("CLUSTER", "SLOTS")):
            first, last, master, *_ = as_tuple(slot_range)
            host, port, *_ = as_tuple(master)
            hostname = host.decode() if isinstance(host, bytes) else ""  # may be unknown
            address = Address(hostname or seed.address.host, as_integer(port))
            slots.setdefault(address, []).append((as_integer(first), as_integer(last)))
        epoch = parse_info(client.execute_checked("CLUSTER", "INFO"))["cluster_current_epoch"]
    for address in slots:
        with attrs.evolve(seed, address=address).connect() as client:
            _check_no_slot_migration(address, as_bytes(client.execute_checked("CLUSTER", "NODES")))
    return Layout({address: sorted(slots[address]) for address in sorted(slots, key=str)}, epoch)


def _check_no_slot_migration(address: Address, cluster_nodes: bytes) -> None:
    """Raise `Failed` if a master's own line in CLUSTER NODES shows migrating slots (`[...]`)."""
    for line in cluster_nodes.splitlines():
        if b"myself" in line.split(b" ")[2] and b" [" in line:
            raise Failed(f"{address} is migrating slots: start the import when it has finished")


def find_master(server: Server) -> Server:
    """Follow the replication chain from `server` to its master, which may be `server` itself.

    Raises:
        Failed: A server is unreachable, or the chain does not end.
    """
    for _ in range(_REPLICA_CHAIN_MAX):
        with server.connect() as client:
            info = parse_info(client.execute_checked("INFO", "replication"))
        if info.get("role") != "slave":
            return server
        address = Address(info["master_host"], int(info["master_port"]))
        server = attrs.evolve(server, address=address)
    raise Failed(f"{server.address} is part of a replication chain that has no master")


class Master:
    """A source master whose writes are paused, and then rejected, during the switchover."""

    def __init__(self, server: Server) -> None:
        """Connect to the master, whose writes are neither paused nor rejected yet.

        `_previous_min_replicas` saves its `min-replicas-to-write` setting, which `reject_writes`
        changes and `resume_writes` restores.
        """
        self.address = server.address
        self.rejects_writes = False
        self._client = server.connect()
        self._pauses_all_clients = False  # before Redis 6.2, CLIENT PAUSE has no WRITE mode
        self._previous_min_replicas = b"0"
        self._paused_until = 0.0

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    @property
    def is_paused(self) -> bool:
        """True while the pause is certain to be in effect."""
        return time.monotonic() < self._paused_until

    def pause(self, duration_s: int) -> int:
        """Pause writes with CLIENT PAUSE, and return the replication offset at that moment.

        Fall back to pausing all clients if the server has no WRITE mode. Raise `Failed` if it
        rejects both forms.
        """
        error_message = ""
        for mode_args in (["WRITE"], []):
            requested_at = time.monotonic()
            *_, exec_reply = self._client.execute_pipeline(
                [
                    make_request("MULTI"),
                    make_request("CLIENT", "PAUSE", duration_s * 1000, *mode_args),
                    make_request("INFO", "replication"),
                    make_request("EXEC"),
                ]
            )
            pause_reply, info_reply = (
                exec_reply if isinstance(exec_reply, tuple) else (exec_reply, None)
            )
            if not isinstance(pause_reply, ErrorReply):
                self._pauses_all_clients = not mode_args
                self._paused_until = requested_at + duration_s
                return int(parse_info(info_reply)["master_repl_offset"])
            error_message = pause_reply.message
        raise Failed(f"{self.address} rejected CLIENT PAUSE: {error_message}")

    def renew_pause(self, duration_s: int) -> None:
        """Extend a write pause once half of it has elapsed.

        A pause of all clients cannot be extended, because it blocks this connection too.
        """
        if not self._pauses_all_clients and time.monotonic() > self._paused_until - duration_s / 2:
            self.pause(duration_s)

    def reject_writes(self) -> int:
        """Make the server reject all writes, and return its final replication offset.

        This sets `min-replicas-to-write` higher than any real number of replicas. Return 0 if the
        server does not allow that, or if all its clients are paused, including this one.
        """
        if self._pauses_all_clients:
            return 0
        get_reply = self._client.execute("CONFIG", "GET", _MIN_REPLICAS_OPTION)
        set_reply = self._client.execute(
            "CONFIG", "SET", _MIN_REPLICAS_OPTION, UNREACHABLE_MIN_REPLICAS
        )
        if isinstance(set_reply, ErrorReply) or not isinstance(get_reply, tuple) or not get_reply:
            return 0
        self._previous_min_replicas, self.rejects_writes = as_bytes(get_reply[1]), True
        info = parse_info(self._client.execute_checked("INFO", "replication"))
        return int(info["master_repl_offset"])

    def resume_writes(self) -> None:
        """Undo `pause` and `reject_writes` after an aborted switchover."""
        if self._pauses_all_clients:  # it blocks this connection too, and ends by itself
            return
        with suppress(Unreachable):
            if self.rejects_writes:
                self._client.execute(
                    "CONFIG", "SET", _MIN_REPLICAS_OPTION, self._previous_min_replicas
                )
            self._client.execute("CLIENT", "UNPAUSE")
