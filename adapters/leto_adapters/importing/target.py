"""The cluster that an import writes to.

Responsible for finding its leader, again if need be, and for writes that are done in their order and
once each, though a leader goes away: they come in a session (§6.3), where the cluster knows a command
that it has done.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

import attrs

from leto.resp import ErrorReply, Reply, Request
from leto.server.addresses import Address, parse_address
from leto_adapters.commands import subcommand
from leto_adapters.commands.status import parse_members
from leto_adapters.commands.subcommand import Client, Credentials, Failed, Unreachable, make_request

SkippedCallback: TypeAlias = Callable[[bytes, int, str], None]
"""Called with a key, its database and what of it cannot be taken."""

LEADER_TIMEOUT_S: Final = 30.0
BATCH_COMMANDS: Final = 200
BATCH_BYTES: Final = 512 << 10
BATCHES_IN_FLIGHT_MAX: Final = (
    3  # the cluster works while we read on; a session remembers 1,000 replies
)

EXPIRY_PAUSE_MS: Final = 300_000  # keys expire again after this time, if this process ends
_EXPIRY_PAUSE_INTERVAL_S: Final = 30.0
_RETRY_S: Final = 0.2

# The first words of errors after which the same may be tried again, and of those that all meet.
_TRANSIENT_ERROR_CODES: Final = frozenset(
    ["not", "CLUSTERDOWN", "UNKNOWN", "LOADING", "BUSY", "MOVED", "READONLY"]
)
_FATAL_ERROR_CODES: Final = frozenset(["MISCONF", "OOM", "NOAUTH", "NOPERM", "NOSESSION"])


class _LeaderLost(Unreachable):
    """The node answers, but cannot take writes now; the message is its error."""


@attrs.define
class _Batch:
    """Commands for one database, each with the key that it is for."""

    database: int = 0
    keys: list[bytes] = attrs.field(factory=list[bytes])
    requests: list[Request] = attrs.field(factory=list[Request])
    size_bytes: int = 0


class Target:
    """Whichever node leads.

    Raises:
        Failed: none does, or it takes no more.
    """

    def __init__(
        self, addresses: Sequence[Address], access: Credentials, on_skipped: SkippedCallback
    ) -> None:
        self._addresses = list(addresses)
        self._access = access
        self._on_skipped = on_skipped
        self._client = subcommand.connect(addresses, access)  # a wrong address fails at once
        if subcommand.parse_info(self._client.execute("INFO", "groups")).get("groups", "1") != "1":
            self._client.close()
            raise Failed(
                "the cluster has several groups: import into one group, and divide it then"
            )
        self._last_command_number = 0  # of the last command
        self._expiry_paused_at = -_EXPIRY_PAUSE_INTERVAL_S
        self._batch = _Batch()
        self._in_flight: deque[_Batch] = deque()
        self._last_completed_number = 0  # the number of the last command whose batch is done
        self._session = self._register_session()

    def close(self) -> None:
        """Hang up, without waiting for what is under way."""
        self._client.close()

    def key_count(self) -> int:
        """How many keys there are."""
        return sum(subcommand.key_counts(subcommand.fetch_info(self._client)).values())

    def write(self, database: int, key: bytes, request: Request) -> None:
        """Have a command done, soon."""
        batch = self._batch
        if batch.database != database and batch.requests:
            self._send_batch()
            batch = self._batch
        batch.database = database
        self._last_command_number += 1
        numbers = make_request("SESSION", "PERFORM", str(self._session), self._last_command_number)
        batch.requests.append((*numbers, b"%d" % (self._last_completed_number + 1), *request))
        batch.keys.append(key)
        batch.size_bytes += sum(map(len, request))
        if len(batch.requests) >= BATCH_COMMANDS or batch.size_bytes >= BATCH_BYTES:
            self._send_batch()

    def pause_expiry(self) -> None:
        """Keep keys from expiring, for as long as this is called again and again."""
        if time.monotonic() - self._expiry_paused_at > _EXPIRY_PAUSE_INTERVAL_S:
            self._expiry_paused_at = time.monotonic()
            self.write(0, b"*", make_request("HOLDEXPIRY", EXPIRY_PAUSE_MS))

    def resume_expiry(self) -> None:
        """Let keys expire again."""
        self._expiry_paused_at = -_EXPIRY_PAUSE_INTERVAL_S
        self.write(0, b"*", make_request("HOLDEXPIRY", 0))

    def execute(self, *words: str | bytes) -> Reply:
        """Have the node do something that is not a write of keys, and may be done twice; its reply."""
        self.flush()
        lost: Exception = Failed("it was not asked")
        for _ in range(round(LEADER_TIMEOUT_S / _RETRY_S)):
            try:
                reply = self._client.execute(*words)
                if (
                    not isinstance(reply, ErrorReply)
                    or reply.message.split()[0] not in _TRANSIENT_ERROR_CODES
                ):
                    return reply
                lost = _LeaderLost(reply.message)
            except Unreachable as unreachable:
                lost = unreachable
            time.sleep(_RETRY_S)
            with suppress(Unreachable):
                self._reconnect_to_leader()
        raise Failed(f"no leader does it: {lost}")

    def flush(self) -> None:
        """Return when all is done that was written."""
        if self._batch.requests:
            self._send_batch()
        while self._in_flight:
            self._wait_for_oldest_batch()

    def _send_batch(self) -> None:
        if len(self._in_flight) >= BATCHES_IN_FLIGHT_MAX:
            self._wait_for_oldest_batch()
        batch, self._batch = self._batch, _Batch()
        self._in_flight.append(batch)
        try:
            self._transmit(batch)
        except Unreachable as lost:
            self._resend_in_flight(lost)

    def _transmit(self, batch: _Batch) -> None:
        self._client.send([make_request("SELECT", batch.database), *batch.requests])

    def _wait_for_oldest_batch(self) -> None:
        """Wait for the oldest batch."""
        try:
            self._receive_replies(self._in_flight[0])
        except Unreachable as lost:
            self._resend_in_flight(lost)

    def _receive_replies(self, batch: _Batch) -> None:
        replies = self._client.receive(1 + len(batch.requests))[1:]
        refused = [reply.message for reply in replies if isinstance(reply, ErrorReply)]
        for error in refused:
            code = error.partition(" ")[0]
            if code in _TRANSIENT_ERROR_CODES:
                raise _LeaderLost(error)
            if code in _FATAL_ERROR_CODES:
                raise Failed(f"the cluster takes no more: {error}")
        for key, reply in zip(batch.keys, replies, strict=True):
            if isinstance(reply, ErrorReply):
                self._on_skipped(key, batch.database, reply.message)
        self._in_flight.popleft()
        self._last_completed_number += len(batch.requests)

    def _resend_in_flight(self, lost: Unreachable) -> None:
        """Have all that is under way done by whichever node leads next."""
        patience_ends = time.monotonic() + LEADER_TIMEOUT_S
        while self._in_flight:
            if time.monotonic() > patience_ends:
                raise Failed(f"no leader takes writes: {lost}") from lost
            time.sleep(_RETRY_S)
            try:
                self._reconnect_to_leader()
                while self._in_flight:
                    self._transmit(self._in_flight[0])
                    self._receive_replies(self._in_flight[0])
            except Unreachable as again:
                lost = again

    def _register_session(self) -> int:
        """Find the leader, though the cluster may still be electing one, and begin a session there."""
        with suppress(Unreachable):
            self._reconnect_to_leader()
        session = self.execute("SESSION", "REGISTER")
        if isinstance(session, int):
            return session
        reason = session.message if isinstance(session, ErrorReply) else repr(session)
        needs = "; see --password-file" if reason.startswith("NOAUTH") else ""
        raise Failed(f"{self._client.address} answers: {reason}{needs}")

    def _reconnect_to_leader(self) -> None:
        self._client.close()
        self._client = self._find_leader()

    def _find_leader(self) -> Client:
        client = subcommand.connect(self._addresses, self._access)
        told = subcommand.fetch_info(client)
        known = [parse_address(member.address) for member in parse_members(told, client.address)]
        self._addresses += [a for a in known if a is not None and a not in self._addresses]
        if told.get("raft_role") == "leader":
            return client
        client.close()
        leader = parse_address(told.get("leader_address", ""))
        if leader is None:
            raise Unreachable(f"the node at {client.address} knows no leader")
        return Client(leader, self._access)
