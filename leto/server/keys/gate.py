"""CLIENT PAUSE, MONITOR and SLOWLOG: these look at each request before the router does.

Responsible for the requests that wait until a pause or a division ends, and for showing requests to clients that use MONITOR and to
`slow_commands`. While none of these is in use, requests go to the router at once.

Invariants:
    1. Requests of a connection keep their order: if one waits, all later ones do.
"""

from typing import Final

from leto.kv import Command, KeyValueMachine, Kind, command_for, find_command
from leto.resp import OK, ErrorReply, Request
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.host.timers import Alarm
from leto.server.keys.routing import Router
from leto.server.keys.slow_commands import SlowCommands
from leto.server.log.deadlines import ReplyDeadlines
from leto.server.log.slots import Slot

_ESCAPED: Final = {
    **{byte: f"\\x{byte:02x}" for byte in range(256) if not 32 <= byte < 127},  # noqa: PLR2004 - ASCII
    **{ord(character): f"\\{character}" for character in '\\"'},
    **{ord(character): f"\\{name}" for character, name in zip("\n\r\t\a\b", "nrtab", strict=True)},
}
# Commands with a password, and where it may begin.
_SECRETS: Final = {"acl": 2, "auth": 1, "hello": 2}
_OF_SLOTS: Final = frozenset({"cluster", "exec", "watch"})  # their answers depend on the group, too


class Gate:
    """Passes requests to the router, now or later."""

    def __init__(
        self,
        host: Host,
        router: Router,
        slow_commands: SlowCommands,
        machine: KeyValueMachine,
        deadlines: ReplyDeadlines,
    ) -> None:
        self.router = router
        self.slow_commands = slow_commands
        self._turn = host.turn
        self._machine = machine
        self._deadlines = deadlines
        self._hold_us = host.settings.limits.reply_within_us * 3 // 4
        self._paused_until = 0
        self._pauses_reads = False
        self._is_dividing = False
        self._held_until = 0  # see `hold_for_division`
        # The clients that wait for the end of a pause.
        self.waiting: dict[ClientConnection, Slot] = {}
        self._monitors: dict[ClientConnection, None] = {}
        self._is_open = True  # there is no pause, no monitor and no SLOWLOG
        self._alarm = Alarm(host.timers, self._look)  # the end of the pause

    def pause(self, connection: ClientConnection, timeout_ms: int, *, with_reads: bool) -> None:
        """Begin a pause. Two pauses at a time become one, which has the later end and includes reads if either does."""
        self._paused_until = max(self._paused_until, self._turn.now + timeout_ms * 1000)
        self._pauses_reads = self._pauses_reads or with_reads
        self.adjust()
        # The router already has the requests that this client has sent after the command.
        self._hold(connection)
        self._alarm.set_in(0)

    def hold_for_division(self, is_dividing: bool) -> None:  # noqa: FBT001 - see `Groups.hold_clients`
        """Hold requests for keys back while this node moves to a new group, but not for longer than clients wait."""
        if is_dividing != self._is_dividing:
            self._is_dividing = is_dividing
            self._held_until = self._turn.now + self._hold_us if is_dividing else 0
            self.adjust()
            self._alarm.set_in(0)

    def end_pause(self) -> None:
        """Let every request through again."""
        self._paused_until = self._held_until = 0
        self._look()

    def _look(self) -> None:
        """Let the clients that wait try again."""
        was_paused = bool(self._paused_until)
        if self._turn.now >= self._paused_until:
            self._paused_until, self._pauses_reads = 0, False
        if self._turn.now >= self._held_until:
            self._held_until = 0
        self._alarm.set(min(filter(None, (self._paused_until, self._held_until)), default=None))
        self.adjust()
        waiting, self.waiting = self.waiting, {}
        for connection, slot in waiting.items():
            if slot.encoded is None:  # or the client is gone
                slot.fill(())
                connection.go_on_serving()
                if not was_paused:  # a division is no reason for a late answer
                    self._deadlines.count_from(slot.since, connection)

    def monitor(self, connection: ClientConnection, _request: Request) -> None:
        """MONITOR: show the client the requests of all clients from now on."""
        connection.reply(OK)
        self._monitors[connection] = None
        connection.is_monitoring = True
        self.adjust()

    def forget(self, connection: ClientConnection) -> None:
        """End MONITOR for a client."""
        if connection.is_monitoring:
            connection.is_monitoring = False
            del self._monitors[connection]
            self.adjust()

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        self.router.statistics.request_count += len(requests)
        if self._is_open:
            self.router.serve(connection, requests)
            return
        for number, request in enumerate(requests):
            if self._has_to_wait(connection, request):
                self._hold(connection)
                connection.put_off(requests[number:])
                return
            command, refused = find_command(request[0]), self.router.statistics.rejected_calls
            refused_before = refused.get(command.name, 0) if command is not None else 0
            self.router.serve(connection, [request])
            if connection.doubted is not None:  # the router will serve this request again
                connection.put_off(requests[number + 1 :])
                return
            if self._monitors:  # RESET may have ended the last one
                self._show(connection, request)
            was_refused = command is None or refused.get(command.name, 0) > refused_before
            if self.slow_commands.is_on and not was_refused:
                self.slow_commands.note(connection, _public(request))
            if connection.is_leaving:
                return
            if not connection.is_serving:
                connection.put_off(requests[number + 1 :])
                return

    def adjust(self) -> None:
        """Decide whether each request has to be looked at."""
        self._machine.show_calls(self._show_call if self._monitors else None)
        is_paused = self._paused_until or self._held_until
        self._is_open = not (is_paused or self._monitors or self.slow_commands.is_on)
        slow = self.slow_commands
        self._machine.show_progress = slow.show_progress if slow.is_on else None

    def _hold(self, connection: ClientConnection) -> None:
        if connection in self.waiting:
            return  # a transaction has begun two pauses
        # The empty slot limits how much is read from the client during the pause.
        self.waiting[connection] = slot = Slot(connection, [], self._turn.now)
        connection.owe(slot)
        connection.stop_serving()

    def _has_to_wait(self, connection: ClientConnection, request: Request) -> bool:
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return False
        if self._turn.now < self._held_until and (command.is_executed or command.name in _OF_SLOTS):
            return True
        if self._turn.now >= self._paused_until:
            return False
        if command.name == "exec" and connection.queue is not None:
            return self._pauses_reads or any(
                self._may_write(*queued) for queued in connection.queue.commands
            )
        return self._pauses_reads or self._may_write(command, request)

    def _may_write(self, command: Command, request: Request) -> bool:
        """Whether CLIENT PAUSE WRITE concerns this command. PFCOUNT is one of them, because Redis writes a cache for it."""
        if command.group == "scripting":
            return not self._machine.only_reads(request)
        return command.kind is Kind.WRITE or command.name == "pfcount"

    def _show(self, connection: ClientConnection, request: Request) -> None:
        command = command_for(request)
        if isinstance(command, ErrorReply) or "admin" in command.flags or command.name == "acl":
            return  # as in Redis, where ACL has passwords
        self._tell(f"{connection.database} {connection.remote}", request)

    def _show_call(self, database: int, request: Request) -> None:
        """A script has called a command."""
        self._tell(f"{database} lua", request)

    def _tell(self, origin: str, request: Request) -> None:
        words = [f'"{word.decode("latin-1").translate(_ESCAPED)}"' for word in _public(request)]
        seconds, milliseconds = divmod(self._turn.unix_ms, 1000)
        line = f"+{seconds}.{milliseconds:03}000 [{origin}] {' '.join(words)}\r\n".encode()
        for monitor in self._monitors:
            monitor.push(line)


def _public(request: Request) -> list[bytes]:
    """The words of a request, with passwords replaced."""
    name = request[0].decode("latin-1").lower()
    public = _SECRETS.get(name, len(request))
    if name == "config" and any(word.lower() == b"requirepass" for word in request):
        public = 2
    return [*request[:public], *[b"(redacted)"] * (len(request) - public)]
