"""The door that every node has: it accepts connections, and serves the commands to the node itself.

Responsible for connecting the parts in `leto.server.clients` and `leto.server.admin`. At a node that replicates keys and
values, `leto.server.keys.frontend` adds the commands for these.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from leto.server.admin.health import HealthLog
from leto.server.admin.leader_commands import LeaderCommands
from leto.server.admin.node_commands import NodeCommands
from leto.server.admin.status import ServerStatus
from leto.server.admin.topology import Topology
from leto.server.clients.auth import AccessControl
from leto.server.clients.client_table import ClientTable
from leto.server.clients.command_stats import CommandStats
from leto.server.clients.dispatch import CommandDispatcher
from leto.server.clients.pubsub import PubSub
from leto.server.clients.statistics import Statistics
from leto.server.runtime_config import RuntimeConfig
from leto.wire import CheckMessage

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.raft.types import Micros, NodeId
    from leto.resp import ErrorReply
    from leto.server.clients.connections import ClientConnection
    from leto.server.host.host import Host
    from leto.server.log.log import ReplicatedLog
    from leto.server.log.member import FrontendMessage, LocalMember
    from leto.server.world import ConnectionId, ProcessUsage
    from leto.wal import Opened


class AdminFrontend:
    """Connections, and the commands of operators and of other nodes.

    Args:
        process_use: tells INFO about the process, if the server has one.
    """

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        runtime_config: RuntimeConfig,
        clients: ClientTable,
        access_control: AccessControl,
        process_use: Callable[[], ProcessUsage] | None,
    ) -> None:
        self.clients = clients
        self.access_control = access_control
        self.status = status = ServerStatus(
            settings=host.settings,
            runtime_config=runtime_config,
            turn=host.turn,
            machine=log.machine,
            log_clock=log.log_clock,
            clients=clients,
            access_control=access_control,
            applier=log.applier,
            commit_latency=log.commit_latency,
            disk_space=host.disk_space,
            process_usage=process_use,
        )
        self.leader_commands = LeaderCommands(status, log.admission, host.timers)
        self.topology = Topology(status, host.timers)
        self._turn = host.turn
        self._health_log = HealthLog(host.turn, status)
        self._command_stats = clients.statistics.command_stats
        node_commands = NodeCommands(host, log, status, self.topology, self.leader_commands)
        clients.dispatcher.immediate_handlers.update(node_commands.immediate_handlers)
        clients.dispatcher.handlers.update(node_commands.handlers)

    @classmethod
    def for_embedded_node(
        cls,
        host: Host,
        log: ReplicatedLog,
        process_use: Callable[[], ProcessUsage] | None,
        clock: Callable[[], Micros] | None,
    ) -> AdminFrontend:
        """The door of a node whose state machine belongs to a program."""
        connected: dict[ConnectionId, ClientConnection] = {}
        runtime_config, access = (
            RuntimeConfig.from_limits(host.settings.limits),
            AccessControl(host, connected),
        )
        channels, statistics = PubSub(), Statistics(host.turn, CommandStats(clock))
        commands = CommandDispatcher(log, channels, statistics)
        clients = ClientTable(
            host,
            runtime_config,
            connected,
            commands,
            channels,
            statistics,
            access.assign_default_user,
        )
        return cls(host, log, runtime_config, clients, access, process_use)

    # --- the node ----------------------------------------------------------------------------

    def on_boot(self, _member: LocalMember, _opened: Opened) -> None:
        """The node takes part in its cluster from now on."""
        self.access_control.start_admitting_clients()

    def on_stall(self) -> None:
        """The process did not move for seconds. A program has stood still with its node."""

    def on_disk_measured(self) -> None:
        """The world has measured the disk, as it does a few times in a second."""
        self._health_log.poll()

    def wants_snapshot(self) -> bool:
        """Whether to take a snapshot now, because it frees memory."""
        return False

    def reject_all(self, error: ErrorReply) -> None:
        """Answer all requests that do not wait for the log."""

    # --- a turn ------------------------------------------------------------------------------

    def flush_replies(self) -> bool:
        """Send the replies that are ready; return whether there were any."""
        if self.topology.needs_poll:
            self.topology.poll()
        return self.clients.flush()

    def end_turn(self) -> None:
        """Count the answers of this turn."""
        self._command_stats.end_turn(self._turn.now)

    # --- the log -------------------------------------------------------------------------------

    def on_applied(self) -> None:
        """The state machine has changed."""

    def on_restored(self) -> None:
        """The state machine has been restored from a snapshot."""

    def on_role_change(self) -> None:
        """The core's role, term or leader has changed."""
        self.topology.on_role_change()

    def on_peer_message(self, sender: NodeId, word: FrontendMessage) -> None:
        """Take in a message from the same door of another node."""
        if not isinstance(word, CheckMessage):  # the door to keys compares data
            self.leader_commands.on_peer_message(sender, word)
