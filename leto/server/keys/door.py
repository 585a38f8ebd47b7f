"""The door for clients that read and write keys and values.

Responsible for connecting the parts in this folder with those of every node (`leto.server.admin.door`).
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING

from leto.raft.actions import RoleName
from leto.server.adjustable import Adjustable
from leto.server.admin.door import AdminDoor
from leto.server.clients.access import Access
from leto.server.clients.channels import Channels
from leto.server.clients.connections import ClientConnection
from leto.server.clients.statistics import Statistics
from leto.server.groups.groups import Groups
from leto.server.keys.acl_command import AclCommands
from leto.server.keys.client_command import client
from leto.server.keys.comparison import Comparison
from leto.server.keys.early_users import EarlyUsers
from leto.server.keys.gate import Gate
from leto.server.keys.key_clients import KeyClients
from leto.server.keys.key_figures import KeyFigures
from leto.server.keys.key_info import KeyInfo
from leto.server.keys.memory_room import MemoryRoom
from leto.server.keys.recordings import recordings
from leto.server.keys.routing import Router
from leto.server.keys.settings import SharedSettings
from leto.server.keys.slow_commands import SlowCommands
from leto.server.keys.through_leader import ASKED_FOR
from leto.server.keys.tracking import Tracking
from leto.server.keys.transactions import Transactions
from leto.server.keys.waiting import LEADS_NO_MORE, Waiting
from leto.wire import ComparisonWord

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.kv import KeyValueMachine
    from leto.raft.types import Micros, NodeId
    from leto.resp import ErrorReply
    from leto.server.host.host import Host
    from leto.server.log.log import Log
    from leto.server.log.member import ForDoors, Member
    from leto.server.world import ConnectionId, ProcessUse
    from leto.steps import Steps
    from leto.wal import Opened


class KeyDoor(AdminDoor):
    """Serves clients of keys and values."""

    def __init__(
        self,
        host: Host,
        log: Log,
        machine: KeyValueMachine,
        process_use: Callable[[], ProcessUse] | None,
        clock: Callable[[], Micros] | None,
    ) -> None:
        turn, timers, limits = host.turn, host.timers, host.settings.limits
        self._host = host
        self._log = log
        self._machine = machine
        self._comparison: Comparison | None = None  # once the node has booted, as is the next line
        self._early_users: EarlyUsers | None = None
        self._is_freeing = False  # memory, in the background
        self._events = ""  # the classes of keyspace events that this node publishes
        self._groups = groups = Groups(host, log, machine)
        self._waiting = Waiting(
            timers, machine, log.batches, log.reads.when_recent, limits.reply_within_us, groups
        )
        adjustable = Adjustable.of(limits)
        connected: dict[ConnectionId, ClientConnection] = {}
        channels = Channels()
        statistics = Statistics(turn, KeyFigures(machine, host.background, clock))
        statistics.script_calls = machine.script_calls
        router = Router(host, log, machine, self._waiting, channels, statistics, groups)
        self._slow_commands = slow = SlowCommands(turn, adjustable, clock)
        self._gate = Gate(host, router, slow, machine, log.deadlines)
        self._tracking = Tracking(adjustable, connected, machine)
        access = Access(host, connected, machine.users)
        clients = KeyClients(
            host,
            adjustable,
            connected,
            router,
            channels,
            access.greet,
            self._gate,
            self._tracking,
            groups.passing,
        )
        super().__init__(host, log, adjustable, clients, access, process_use)
        self._show(machine)
        self._memory_room = MemoryRoom(turn, self.status)
        self._acl = AclCommands(self.status, timers, router, host.secrets)
        settings = SharedSettings(self.status, machine, timers, log.objections, router, self._acl)
        router.commands.update(
            Transactions(router, log.objections, host.background, groups, settings).commands
        )
        router.commands.update(self._acl.commands)
        router.commands["config"] = settings.config
        router.commands["join"] = groups.before_join(router.commands["join"])
        router.commands["raft"] = groups.before_raft(router.commands["raft"])
        groups.hold_clients = self._gate.hold_for_division
        groups.when_slots_changed = self._slots_changed
        router.commands["monitor"] = self._gate.monitor
        router.answers["client"] = lambda one, request: client(clients, access, one, request)
        for name in ("slowlog", "latency", "module"):
            router.answers[name] = lambda _, request: recordings(request, slow)
        router.through_leader.ask_leader = self.orders.ask_leader
        self.orders.answers[ASKED_FOR] = router.through_leader.serve
        log.objections.fingerprint_of_users = lambda: machine.users.fingerprint
        log.objections.memory_left = self._memory_room.left_bytes
        log.applier.tell_changes(self._tracking.changed, self._tracking.tell)
        log.applier.tell_vain(self._waiting.others_came_in_vain)
        machine.tell_flushed(self._was_flushed)
        machine.serve_clients(channels.publish, self._users_changed, settings.settings_changed)

    def _show(self, machine: KeyValueMachine) -> None:
        """Add the keys to the node's status and to INFO."""
        status, info = self.status, KeyInfo(machine, self._tracking)
        groups = self._groups.describe(status)
        status.store, status.groups, status.more_warnings = machine, groups.groups, groups.warnings
        status.more_info = lambda section: chain(info.of(section), groups.fields(section))
        self.leadership.own_slots = lambda: groups.own_slots
        self.leadership.other_shards = groups.other_shards
        status.was_adjusted = self._was_adjusted

        def reset() -> None:
            info.reset()
            self._slow_commands.latencies.reset_counts()

        status.counts_were_reset = reset

    def _was_adjusted(self) -> None:
        """Use the values that CONFIG SET has changed."""
        events = self.status.adjustable.keyspace_events
        if events != self._events:
            self._events = events
            self._log.applier.apply_to(self._machine.tell_events(events))
        self._tracking.keep_bound()
        self._gate.adjust()

    # --- the node ----------------------------------------------------------------------------

    def booted(self, member: Member, opened: Opened) -> None:
        host, log, restored = self._host, self._log, opened.restored
        self._comparison = Comparison(host, log, self._machine, member, self.status)
        member.compare = self._comparison.begin
        self._groups.booted(member, restored.entries)
        users = self._machine.users
        self._early_users = EarlyUsers(host, self.access, users, member.consensus, restored)
        host.background.add(self._early_users.find(restored.entries))
        self._acl.found()
        self._acl.warn_if_open()

    def stood_still(self) -> None:
        self._log.objections.wake()

    def was_measured(self) -> None:
        self._memory_room.measure()
        super().was_measured()

    def wants_snapshot(self) -> bool:
        raft = self.status.raft
        return raft is not None and self._memory_room.wants_snapshot(raft.log_memory_bytes)

    def refuse_all(self, error: ErrorReply) -> None:
        self._gate.end_pause()
        self._waiting.end_all(error)
        self._groups.passing.end_all(error)

    def end_turn(self) -> None:
        if self._slow_commands.open:
            self._slow_commands.look()
        self._figures.end_turn(self._turn.now)

    # --- the log -------------------------------------------------------------------------------

    def applied(self) -> None:
        self._waiting.keys_changed()
        if self._machine.has_unfreed and not self._is_freeing:
            self._is_freeing = True
            self._host.background.add(self._free())

    def _free(self) -> Steps[None]:
        """Free the memory of large deleted values."""
        yield from self._machine.free_in_steps()
        self._is_freeing = False

    def restored(self) -> None:
        self._waiting.keys_changed()
        self._tracking.tell(None)
        if self._early_users is not None:
            self._early_users.restored()

    def role_changed(self) -> None:
        raft = self.status.raft
        if not self._log.objections.forwards and raft and raft.role is not RoleName.LEADER:
            self._waiting.end_all(LEADS_NO_MORE)
        if self._comparison is not None:
            self._comparison.role_changed()
        self._groups.role_changed()
        super().role_changed()

    def received(self, sender: NodeId, word: ForDoors) -> None:
        if not isinstance(word, ComparisonWord):
            super().received(sender, word)
        elif self._comparison is not None:
            self._comparison.receive(sender, word)

    def _slots_changed(self) -> None:
        """No change of another group's key will be seen here: clients must not wait for one, or keep its value."""
        self._waiting.end_foreign()
        self._tracking.changed[None] = None
        self._tracking.tell(None)

    def _users_changed(self, stamp_ms: int | None) -> None:
        """The log has changed users at that time; None: the users come from a snapshot."""
        if self._early_users is not None:
            self._early_users.look()
        self.access.users_changed(stamp_ms)
        self._log.batches.users_changed()
        if stamp_ms is None:
            self.clients.channels.part_with_all()

    def _was_flushed(self, command: str, key_count: int) -> None:
        """A command has deleted all keys: log which client has sent it."""
        author = self._log.applier.author
        if isinstance(author, ClientConnection):
            user = author.identity.name.decode("utf-8", "backslashreplace")
            self._host.turn.info(
                f"{command} has deleted all keys", keys=key_count, user=user, client=author.remote
            )
