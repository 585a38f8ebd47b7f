"""The redis-servers that data comes from: one, or the masters of a Redis Cluster.

Responsible for which servers together have all keys, and for taking writes away from them when the cluster
takes over: writers first wait, and are refused once nothing that was acknowledged is missing.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import attrs

from leto.resp import ErrorReply
from leto.server.addresses import Address
from leto_adapters.commands import subcommand
from leto_adapters.commands.subcommand import Client, Credentials, Failed, Unreachable, make_request
from leto_adapters.importing.replies import as_bytes, as_integer, as_tuple

UNREACHABLE_MIN_REPLICAS: Final = 1_000
"""No server has so many replicas: with this `min-replicas-to-write` it refuses all writes."""

_REPLICA_CHAIN_MAX: Final = 10  # replicas of replicas
_MIN_REPLICAS_OPTION: Final = "min-replicas-to-write"


@attrs.frozen
class Server:
    """A redis-server, and how it is reached."""

    address: Address
    access: Credentials

    def connect(self) -> Client:
        """Make a client that is let in."""
        return Client(self.address, self.access)


@attrs.frozen
class Layout:
    """Which servers have the keys."""

    slots: Mapping[Address, Sequence[tuple[int, int]]]  # of each master; none without Redis Cluster
    epoch: str = ""  # grows whenever slots go to another master


def fetch_layout(named: Server) -> Layout:
    """Find the servers that together have all keys.

    Raises:
        Failed: slots of a Redis Cluster are moving just now.
    """
    with named.connect() as client:
        if subcommand.fetch_info(client).get("cluster_enabled") != "1":
            return Layout({named.address: ()})
        slots: dict[Address, list[tuple[int, int]]] = {}
        for ranged in as_tuple(client.execute_checked("CLUSTER", "SLOTS")):
            first, last, master, *_ = as_tuple(ranged)
            host, port, *_ = as_tuple(master)
            known = host.decode() if isinstance(host, bytes) else ""  # it may not know its own
            address = Address(known or named.address.host, as_integer(port))
            slots.setdefault(address, []).append((as_integer(first), as_integer(last)))
        epoch = subcommand.parse_info(client.execute_checked("CLUSTER", "INFO"))[
            "cluster_current_epoch"
        ]
    for address in slots:
        with attrs.evolve(named, address=address).connect() as client:
            _check_no_slot_migration(address, as_bytes(client.execute_checked("CLUSTER", "NODES")))
    return Layout({address: sorted(slots[address]) for address in sorted(slots, key=str)}, epoch)


def _check_no_slot_migration(address: Address, nodes: bytes) -> None:
    """A master names the slots that it is giving or getting in its own line, in brackets."""
    for line in nodes.splitlines():
        if b"myself" in line.split(b" ")[2] and b" [" in line:
            raise Failed(f"{address} is moving slots: begin when the Redis Cluster has done that")


def find_master(server: Server) -> Server:
    """The server that takes the writes of this one, which may be its replica.

    Raises:
        Failed: that cannot be reached.
    """
    for _ in range(_REPLICA_CHAIN_MAX):
        with server.connect() as client:
            told = subcommand.parse_info(client.execute_checked("INFO", "replication"))
        if told.get("role") != "slave":
            return server
        address = Address(told["master_host"], int(told["master_port"]))
        server = attrs.evolve(server, address=address)
    raise Failed(f"{server.address} is a replica of replicas in a circle")


class Master:
    """A server that takes writes, until the cluster takes over.

    Raises:
        Failed: it does not let its writers wait.
    """

    def __init__(self, server: Server) -> None:
        self.address = server.address
        self.rejects_writes = False
        self._client = server.connect()
        self._pauses_all_clients = False  # before 6.2, a pause is for all clients
        self._previous_min_replicas = b"0"
        self._paused_until = 0.0

    def close(self) -> None:
        """Hang up."""
        self._client.close()

    @property
    def is_paused(self) -> bool:
        """Whether writers certainly still wait."""
        return time.monotonic() < self._paused_until

    def pause(self, duration_s: int) -> int:
        """Let writers wait; return up to where the server has written."""
        rejection = ""
        for words in (["WRITE"], []):
            began = time.monotonic()
            *_, done = self._client.execute_pipeline(
                [
                    make_request("MULTI"),
                    make_request("CLIENT", "PAUSE", duration_s * 1000, *words),
                    make_request("INFO", "replication"),
                    make_request("EXEC"),
                ]
            )
            paused, told = done if isinstance(done, tuple) else (done, None)
            if not isinstance(paused, ErrorReply):
                self._pauses_all_clients = not words
                self._paused_until = began + duration_s
                return int(subcommand.parse_info(told)["master_repl_offset"])
            rejection = paused.message
        raise Failed(f"{self.address} does not let its writers wait: {rejection}")

    def renew_pause(self, duration_s: int) -> None:
        """Let writers wait for longer, if half of the time is over."""
        if not self._pauses_all_clients and time.monotonic() > self._paused_until - duration_s / 2:
            self.pause(duration_s)

    def reject_writes(self) -> int:
        """Refuse all writes from now on, if we may; return up to where the server has written."""
        if self._pauses_all_clients:
            return 0
        before = self._client.execute("CONFIG", "GET", _MIN_REPLICAS_OPTION)
        done = self._client.execute("CONFIG", "SET", _MIN_REPLICAS_OPTION, UNREACHABLE_MIN_REPLICAS)
        if isinstance(done, ErrorReply) or not isinstance(before, tuple) or not before:
            return 0
        self._previous_min_replicas, self.rejects_writes = as_bytes(before[1]), True
        told = subcommand.parse_info(self._client.execute_checked("INFO", "replication"))
        return int(told["master_repl_offset"])

    def resume_writes(self) -> None:
        """Let writers write again, since the cluster does not take over."""
        if self._pauses_all_clients:  # the pause ends by itself
            return
        with suppress(Unreachable):
            if self.rejects_writes:
                self._client.execute(
                    "CONFIG", "SET", _MIN_REPLICAS_OPTION, self._previous_min_replicas
                )
            self._client.execute("CLIENT", "UNPAUSE")
