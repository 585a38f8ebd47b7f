"""CLIENT PAUSE, MONITOR and SLOWLOG: the features that see each request before the router does.

This module delays requests during a CLIENT PAUSE or a shard split, and reports requests to MONITOR
clients and to `slowlog`. While none of these features is active, requests go straight to the
router.

Invariants:
    1. A connection's requests keep their order: if one is delayed, all later ones are too.
"""

from typing import Final

from leto.kv import FORWARDED, Command, KeyValueMachine, Kind, command_for, find_command
from leto.resp import OK, ErrorReply, Request
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.keys.routing import Router
from leto.server.keys.slowlog import SlowLog
from leto.server.log.deadlines import ReplyDeadlines
from leto.server.log.pending import PendingReply

_ESCAPE_TABLE: Final = {
    **{byte: f"\\x{byte:02x}" for byte in range(256) if not 32 <= byte < 127},  # noqa: PLR2004 - ASCII
    **{ord(character): f"\\{character}" for character in '\\"'},
    **{ord(character): f"\\{name}" for character, name in zip("\n\r\t\a\b", "nrtab", strict=True)},
}
# Commands that may contain a password, and the index of the first argument to redact.
_FIRST_SECRET_ARG: Final = {b"acl": 2, b"auth": 1, b"hello": 2}
# Leto has only the first of these, but tools for Redis and Valkey also set the others.
_SECRET_PARAMETERS: Final = frozenset(
    b"requirepass masterauth primaryauth tls-key-file-pass tls-client-key-file-pass".split()
)
# Commands that do not run in the state machine, but whose replies depend on the shard.
_SHARD_DEPENDENT_COMMANDS: Final = frozenset({"acl", "cluster", "config", "exec", "watch"})


class Interceptors:
    """The stage between the connections and the router, which pauses and observes requests."""

    def __init__(
        self,
        host: Host,
        router: Router,
        slowlog: SlowLog,
        machine: KeyValueMachine,
        deadlines: ReplyDeadlines,
    ) -> None:
        """Start with no pause and no MONITOR client. A pause's end time of 0 means "not paused"."""
        self.router = router
        self.slowlog = slowlog
        self._turn = host.turn
        self._machine = machine
        self._deadlines = deadlines
        self._split_pause_max_us = host.settings.limits.reply_within_us * 3 // 4
        self._paused_until = 0
        self._pauses_reads = False
        self._is_splitting = False
        self._split_paused_until = 0  # see `set_split_pause`
        # The paused clients, each with the placeholder in its reply queue.
        self.paused_clients: dict[ClientConnection, PendingReply] = {}
        self._monitors: dict[ClientConnection, None] = {}
        self._is_inactive = True  # no pause, MONITOR or SLOWLOG is active
        self._timer = Timer(host.timers, self._retry_paused_clients)  # fires when a pause ends

    def pause(self, connection: ClientConnection, timeout_ms: int, *, with_reads: bool) -> None:
        """Start a CLIENT PAUSE that `connection` has requested.

        Overlapping pauses merge: the later end wins, and reads are paused if either pause includes
        them.
        """
        self._paused_until = max(self._paused_until, self._turn.now + timeout_ms * 1000)
        self._pauses_reads = self._pauses_reads or with_reads
        self.refresh_hooks()
        # The router already has this client's next requests. Suspend it briefly, so that they come
        # through here again.
        self._pause_client(connection)
        self._timer.set_in(0)

    def set_split_pause(self, *, is_splitting: bool) -> None:
        """Start or end the pause of key commands while this node's shard is being split.

        The pause ends by itself before the clients' reply deadline.
        """
        if is_splitting != self._is_splitting:
            self._is_splitting = is_splitting
            self._split_paused_until = (
                self._turn.now + self._split_pause_max_us if is_splitting else 0
            )
            self.refresh_hooks()
            self._timer.set_in(0)

    def end_pause(self) -> None:
        """End all pauses, and resume the paused clients."""
        self._paused_until = self._split_paused_until = 0
        self._retry_paused_clients()

    def close_paused_clients(self) -> None:
        """Close the paused clients of a stopping node, without serving their requests."""
        for connection, placeholder in self.paused_clients.items():
            if connection.closes_for_shutdown:
                connection.close_after_replies()
                placeholder.resolve(())

    def _retry_paused_clients(self) -> None:
        """Clear the pauses that have expired, and let every paused client retry its requests.

        A client to which a pause still applies is paused again by `serve`.
        """
        had_client_pause = bool(self._paused_until)
        if self._turn.now >= self._paused_until:
            self._paused_until, self._pauses_reads = 0, False
        if self._turn.now >= self._split_paused_until:
            self._split_paused_until = 0
        self._timer.set(
            min(filter(None, (self._paused_until, self._split_paused_until)), default=None)
        )
        self.refresh_hooks()
        paused, self.paused_clients = self.paused_clients, {}
        for connection, placeholder in paused.items():
            if placeholder.is_unresolved():  # otherwise the client has disconnected
                placeholder.resolve(())
                if not had_client_pause:  # a split pause counts against the reply deadline
                    self._deadlines.backdate_deadline(placeholder.received_at, connection)

    def start_monitor(self, connection: ClientConnection, _request: Request) -> None:
        """Serve MONITOR: stream the requests of all this node's clients to this connection."""
        connection.reply(OK)
        self._monitors[connection] = None
        connection.is_monitoring = True
        self.refresh_hooks()

    def stop_monitor(self, connection: ClientConnection) -> None:
        """Stop streaming requests to a connection, if it has used MONITOR."""
        if connection.is_monitoring:
            connection.is_monitoring = False
            del self._monitors[connection]
            self.refresh_hooks()

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Pass requests to the router, applying pauses and feeding MONITOR and SLOWLOG.

        While any of these is active, the requests are passed one at a time. SLOWLOG omits rejected
        requests, which are recognised by a rise in the router's `rejected_calls` counter.
        """
        if self._is_inactive:
            self.router.serve(connection, requests)
            return
        for position, request in enumerate(requests):
            if self._is_paused_for(connection, request):
                self._pause_client(connection)
                connection.defer(requests[position:])
                return
            command, rejected_calls = (
                find_command(request[0]),
                self.router.statistics.rejected_calls,
            )
            rejected_before = rejected_calls.get(command.name, 0) if command is not None else 0
            self.router.serve(connection, [request])
            if connection.has_deferred_requests:  # this request comes through here again
                connection.defer(requests[position + 1 :])
                return
            if self._monitors:  # RESET may have just removed the last monitor
                self._monitor_request(connection, request)
            was_rejected = command is None or rejected_calls.get(command.name, 0) > rejected_before
            if self.slowlog.is_enabled and not was_rejected:
                self.slowlog.start_timing(connection, _redact_passwords(request))
            if connection.close_after_reply:
                return
            if not connection.is_serving:
                connection.defer(requests[position + 1 :])
                return

    def refresh_hooks(self) -> None:
        """Update `_is_inactive` and the state machine's hooks to match the active features.

        Requests go straight to the router while there is no pause, MONITOR or SLOWLOG. The hooks
        report a script's commands to MONITOR, and a transaction's to SLOWLOG.
        """
        self._machine.set_script_call_hook(self._monitor_script_call if self._monitors else None)
        is_paused = self._paused_until or self._split_paused_until
        self._is_inactive = not (is_paused or self._monitors or self.slowlog.is_enabled)
        slowlog = self.slowlog
        self._machine.on_transaction_progress = (
            slowlog.on_transaction_progress if slowlog.is_enabled else None
        )

    def _pause_client(self, connection: ClientConnection) -> None:
        """Hold back a client's requests until `_retry_paused_clients` runs."""
        if connection in self.paused_clients:
            return  # a transaction contained two CLIENT PAUSE commands
        self.paused_clients[connection] = connection.hold_back_requests()

    def _is_paused_for(self, connection: ClientConnection, request: Request) -> bool:
        """Return whether a pause applies to this request.

        While the shard is being split, the commands that use keys or depend on the shard are
        paused. CLIENT PAUSE applies to writes, and also to all other commands if `_pauses_reads`.
        """
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return False
        if self._turn.now < self._split_paused_until and (
            command.runs_in_machine or command.name in _SHARD_DEPENDENT_COMMANDS
        ):
            return True
        if self._turn.now >= self._paused_until:
            return False
        if command.name == "exec" and connection.transaction is not None:
            return self._pauses_reads or any(
                self._may_write(*queued) for queued in connection.transaction.commands
            )
        return self._pauses_reads or self._may_write(command, request)

    def _may_write(self, command: Command, request: Request) -> bool:
        """Return whether CLIENT PAUSE WRITE applies to a request.

        It applies to PFCOUNT, because in Redis that command writes a cache.
        """
        if command.group == "scripting":
            return not self._machine.is_read_only(request)
        return command.kind is Kind.WRITE or command.name == "pfcount"

    def _monitor_request(self, connection: ClientConnection, request: Request) -> None:
        """Report a request to the MONITOR clients, unless it is invalid or an admin command."""
        command = command_for(request)
        if isinstance(command, ErrorReply) or "admin" in command.flags or command.name == "acl":
            return  # as in Redis; ACL may contain passwords
        address = connection.remote_address
        if connection.is_unix_socket:
            address = f"unix:{address.removesuffix(':0')}"
        self._feed_monitors(f"{connection.db_index} {address}", request)

    def _monitor_script_call(self, db_index: int, request: Request) -> None:
        """Report a command that a script has called to the MONITOR clients."""
        self._feed_monitors(f"{db_index} lua", request)

    def _feed_monitors(self, origin: str, request: Request) -> None:
        """Format a request as a line of MONITOR, and push it to every monitoring client."""
        quoted_args = [
            f'"{arg.decode("latin-1").translate(_ESCAPE_TABLE)}"'
            for arg in _redact_passwords(request)
        ]
        seconds, milliseconds = divmod(self._turn.unix_ms, 1000)
        line = f"+{seconds}.{milliseconds:03}000 [{origin}] {' '.join(quoted_args)}\r\n".encode()
        for monitor in self._monitors:
            monitor.push(line)

    def check_invariants(self) -> None:
        """Assert that each pause takes effect and will end."""
        if self._paused_until or self._split_paused_until or self._monitors:
            assert not self._is_inactive, "requests pass through here"
        assert not self.paused_clients or self._timer.deadline is not None, "a pause ends"


def _redact_passwords(request: Request) -> list[bytes]:
    """Return the request's arguments, with any that may be a password replaced by `(redacted)`."""
    start = 0  # of the command, after the wrappers of two words each
    while start + 2 < len(request) and _is_wrapper(request[start], request[start + 1]):
        start += 2
    visible_count = start + _count_visible_args(request[start:])
    return [*request[:visible_count], *[b"(redacted)"] * (len(request) - visible_count)]


def _is_wrapper(name: bytes, argument: bytes) -> bool:
    return name.upper() == FORWARDED or (name.upper(), argument.upper()) == (b"RAFT", b"OVERRIDE")


def _count_visible_args(request: Request) -> int:
    """Return how many arguments precede the first one that may be a password or its hash."""
    name = request[0].lower()
    if name == b"config" and not _SECRET_PARAMETERS.isdisjoint(map(bytes.lower, request)):
        return 2
    if name == b"raft" and [arg.upper() for arg in request[1:2]] == [b"SHARED"]:
        return 3  # the state of a shard includes its users
    return _FIRST_SECRET_ARG.get(name, len(request))
