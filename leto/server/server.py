"""`Server`: a whole Leto node.

Responsible for choosing the doors of the node, which depend on the state machine. `leto.server.server_loop` does the work in a call.
"""

from collections.abc import Callable

from leto.kv import KeyValueMachine
from leto.kv.lua import Sandbox
from leto.raft.entries import Entry
from leto.raft.types import Micros, Rng
from leto.server.admin.frontend import AdminFrontend
from leto.server.host.host import Host
from leto.server.keys import declarations  # noqa: F401 - completes the table of commands
from leto.server.log.applier import ReplyObserver
from leto.server.log.log import ReplicatedLog
from leto.server.log.machine import LoggedMachine
from leto.server.program.base_machine import ProgramMachine
from leto.server.program.program import Program
from leto.server.server_loop import ServerLoop
from leto.server.settings import Settings, WriteMode
from leto.server.world import ProcessUsage


class Server(ServerLoop):
    """One node of a cluster: takes facts, such as bytes of clients, and returns orders.

    Args:
        settings: the operator's decisions.
        rng: a seeded generator: for the node's id, election timeouts and retries.
        observer: called with the entries of each `Apply`, when they have been applied.
        machine: the new, empty state machine; by default, keys and values. For a program's own state machine, pass an
            `ObjectMachine`, and give the commands to `program`.
        process_use: tells INFO about the process, if the server has one.
        clock: the world's clock, with which INFO counts the work within a turn, and which stops a slow script.
        show_answer: called with each request of the log and the machine's reply.
    """

    def __init__(
        self,
        settings: Settings,
        rng: Rng,
        observer: Callable[[tuple[Entry, ...]], None] | None = None,
        machine: LoggedMachine | None = None,
        process_use: Callable[[], ProcessUsage] | None = None,
        clock: Callable[[], Micros] | None = None,
        show_answer: ReplyObserver | None = None,
    ) -> None:
        host = Host.create(settings, rng, self.terminate)
        if machine is None:
            turn_us = None if clock is None else lambda: clock() - host.turn.now
            machine = KeyValueMachine(sandbox=Sandbox(turn_us))
        door: AdminFrontend
        if isinstance(machine, ProgramMachine):
            # A program has no other way to the leader than its own node.
            log = ReplicatedLog.create(host, machine, forwards=True, on_reply=show_answer)
            door = AdminFrontend.for_embedded_node(host, log, process_use, clock)
            outcomes = machine.result_checksum
        else:
            # A program that embeds a node does not need the memory of this door's modules.
            from leto.server.keys.frontend import KeyValueFrontend  # noqa: PLC0415

            assert isinstance(machine, KeyValueMachine), "there are no other machines"
            forwards = settings.writes is WriteMode.FORWARD
            log = ReplicatedLog.create(host, machine, forwards=forwards, on_reply=show_answer)
            door, outcomes = KeyValueFrontend(host, log, machine, process_use, clock), None
        super().__init__(host, log, door, Program(host, log, door, outcomes), observer)
