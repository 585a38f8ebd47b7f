"""CLIENT PAUSE, MONITOR and SLOWLOG: these look at each request before the router does.

Responsible for the requests that wait until a pause or a division ends, and for showing requests to clients that use MONITOR and to
`slowlog`. While none of these is in use, requests go to the router at once.

Invariants:
    1. Requests of a connection keep their order: if one waits, all later ones do.
"""

from typing import Final

from leto.kv import Command, KeyValueMachine, Kind, command_for, find_command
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
# Commands with a password, and where it may begin.
_FIRST_SECRET_ARG: Final = {"acl": 2, "auth": 1, "hello": 2}
_SHARD_DEPENDENT_COMMANDS: Final = frozenset(
    {"cluster", "exec", "watch"}
)  # their answers depend on the group, too


class Interceptors:
    """Passes requests to the router, now or later."""

    def __init__(
        self,
        host: Host,
        router: Router,
        slowlog: SlowLog,
        machine: KeyValueMachine,
        deadlines: ReplyDeadlines,
    ) -> None:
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
        # The clients that wait for the end of a pause.
        self.paused_clients: dict[ClientConnection, PendingReply] = {}
        self._monitors: dict[ClientConnection, None] = {}
        self._is_bypassed = True  # there is no pause, no monitor and no SLOWLOG
        self._timer = Timer(host.timers, self._retry_paused_clients)  # the end of the pause

    def pause(self, connection: ClientConnection, timeout_ms: int, *, with_reads: bool) -> None:
        """Begin a pause. Two pauses at a time become one, which has the later end and includes reads if either does."""
        self._paused_until = max(self._paused_until, self._turn.now + timeout_ms * 1000)
        self._pauses_reads = self._pauses_reads or with_reads
        self.refresh_hooks()
        # The router already has the requests that this client has sent after the command.
        self._pause_client(connection)
        self._timer.set_in(0)

    def set_split_pause(self, is_splitting: bool) -> None:  # noqa: FBT001 - see `ShardManager.set_clients_paused`
        """Hold requests for keys back while this node moves to a new group, but not for longer than clients wait."""
        if is_splitting != self._is_splitting:
            self._is_splitting = is_splitting
            self._split_paused_until = (
                self._turn.now + self._split_pause_max_us if is_splitting else 0
            )
            self.refresh_hooks()
            self._timer.set_in(0)

    def end_pause(self) -> None:
        """Let every request through again."""
        self._paused_until = self._split_paused_until = 0
        self._retry_paused_clients()

    def _retry_paused_clients(self) -> None:
        """Let the clients that wait try again."""
        was_paused = bool(self._paused_until)
        if self._turn.now >= self._paused_until:
            self._paused_until, self._pauses_reads = 0, False
        if self._turn.now >= self._split_paused_until:
            self._split_paused_until = 0
        self._timer.set(
            min(filter(None, (self._paused_until, self._split_paused_until)), default=None)
        )
        self.refresh_hooks()
        waiting, self.paused_clients = self.paused_clients, {}
        for connection, slot in waiting.items():
            if slot.encoded_reply is None:  # or the client is gone
                slot.resolve(())
                connection.resume_requests()
                if not was_paused:  # a division is no reason for a late answer
                    self._deadlines.backdate_deadline(slot.received_at, connection)

    def start_monitor(self, connection: ClientConnection, _request: Request) -> None:
        """MONITOR: show the client the requests of all clients from now on."""
        connection.reply(OK)
        self._monitors[connection] = None
        connection.is_monitoring = True
        self.refresh_hooks()

    def stop_monitor(self, connection: ClientConnection) -> None:
        """End MONITOR for a client."""
        if connection.is_monitoring:
            connection.is_monitoring = False
            del self._monitors[connection]
            self.refresh_hooks()

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        self.router.statistics.request_count += len(requests)
        if self._is_bypassed:
            self.router.serve(connection, requests)
            return
        for number, request in enumerate(requests):
            if self._is_paused_for(connection, request):
                self._pause_client(connection)
                connection.defer(requests[number:])
                return
            command, refused = find_command(request[0]), self.router.statistics.rejected_calls
            refused_before = refused.get(command.name, 0) if command is not None else 0
            self.router.serve(connection, [request])
            if connection.barrier_request is not None:  # the router will serve this request again
                connection.defer(requests[number + 1 :])
                return
            if self._monitors:  # RESET may have ended the last one
                self._monitor_request(connection, request)
            was_refused = command is None or refused.get(command.name, 0) > refused_before
            if self.slowlog.is_enabled and not was_refused:
                self.slowlog.start_timing(connection, _redact_passwords(request))
            if connection.close_after_reply:
                return
            if not connection.is_serving:
                connection.defer(requests[number + 1 :])
                return

    def refresh_hooks(self) -> None:
        """Decide whether each request has to be looked at."""
        self._machine.set_script_call_hook(self._monitor_script_call if self._monitors else None)
        is_paused = self._paused_until or self._split_paused_until
        self._is_bypassed = not (is_paused or self._monitors or self.slowlog.is_enabled)
        slow = self.slowlog
        self._machine.on_transaction_progress = (
            slow.on_transaction_progress if slow.is_enabled else None
        )

    def _pause_client(self, connection: ClientConnection) -> None:
        if connection in self.paused_clients:
            return  # a transaction has begun two pauses
        # The empty slot limits how much is read from the client during the pause.
        self.paused_clients[connection] = slot = PendingReply(connection, [], self._turn.now)
        connection.add_pending(slot)
        connection.suspend_requests()

    def _is_paused_for(self, connection: ClientConnection, request: Request) -> bool:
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
        """Whether CLIENT PAUSE WRITE concerns this command. PFCOUNT is one of them, because Redis writes a cache for it."""
        if command.group == "scripting":
            return not self._machine.is_read_only(request)
        return command.kind is Kind.WRITE or command.name == "pfcount"

    def _monitor_request(self, connection: ClientConnection, request: Request) -> None:
        command = command_for(request)
        if isinstance(command, ErrorReply) or "admin" in command.flags or command.name == "acl":
            return  # as in Redis, where ACL has passwords
        self._feed_monitors(f"{connection.db_index} {connection.remote_address}", request)

    def _monitor_script_call(self, database: int, request: Request) -> None:
        """A script has called a command."""
        self._feed_monitors(f"{database} lua", request)

    def _feed_monitors(self, origin: str, request: Request) -> None:
        words = [
            f'"{word.decode("latin-1").translate(_ESCAPE_TABLE)}"'
            for word in _redact_passwords(request)
        ]
        seconds, milliseconds = divmod(self._turn.unix_ms, 1000)
        line = f"+{seconds}.{milliseconds:03}000 [{origin}] {' '.join(words)}\r\n".encode()
        for monitor in self._monitors:
            monitor.push(line)


def _redact_passwords(request: Request) -> list[bytes]:
    """The words of a request, with passwords replaced."""
    name = request[0].decode("latin-1").lower()
    public = _FIRST_SECRET_ARG.get(name, len(request))
    if name == "config" and any(word.lower() == b"requirepass" for word in request):
        public = 2
    return [*request[:public], *[b"(redacted)"] * (len(request) - public)]
