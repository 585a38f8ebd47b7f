"""What a server holds, in memory and on its disk, is bounded, at work and at rest."""

from collections.abc import Iterator
from typing import Final

from leto.raft.actions import Write
from leto.raft.entries import SnapshotMark
from leto.server import Limits
from leto.server.host.timers import IDLE_MAX
from leto.server.log.deadlines import ANSWERED_MAX
from leto.wal import SegmentReader, has_file, received_entry, segment_number, snapshot_name
from leto.wal.read_back import TRANSFERS_MAX
from leto.wire import FRAME_BYTES_MAX
from leto_sim.checkers import memory
from leto_sim.checkers.memory import BUSY_MAX, Bounds, Rest, TooMuch, Walk, too_much
from leto_sim.server_level.cluster import ServerCluster, ServerMachine

_WALK: Final = Walk(
    "leto.",
    memory.CORE_CLOSED
    | {
        "KeyValueMachine._databases",  # what is replicated
        "Databases._keyspaces",  # the same, as scripts and restores reach it
        "Keyspace._rows",
        "Scripts._databases",  # the same
        "Libraries._databases",
        "Sources._databases",
        "Users._databases",
        "Access.users",
        "Comparison._content",  # the same as it was, until all nodes have compared it
        "Comparison._pieces",
        "Comparing._word",  # the last one
        "Adjustable.tuning",  # one for each parameter that an operator has set
        "AlikeStrings._counts",  # of the last script; the number of places is fixed
        "Outcomes._sums",  # of the last comparisons
        "Outcomes._votes",
        "Router.commands",  # how each is served
        "Router.answers",
        "Commands.commands",
        "Commands.answers",
        "Orders.answers",
        "NodeCommands.commands",
        "NodeCommands.answers",
        "AclCommands.commands",
        "Statistics.calls",  # one for each command
        "Statistics.rejected_calls",
        "Directing.crossings",
        "Databases.script_calls",
        "Statistics.script_calls",  # the same
        "Statistics.failed_calls",
        "Statistics.errors",  # a few kinds
        "Latencies._counts",  # one for each command
        "Figures._names",  # one for each command, or a few
        "Figures._took_us",
        "Figures._counts",
        "KeyFigures._names",
        "KeyFigures._took_us",
        "KeyFigures._counts",
        "Filling._least",  # one for each of the last minutes
        "CommitTimes.counts",  # one for each range of times
        "Switchboard._acceptors",  # one for each port
        "ClientConnection.answers",  # one for writes and one for reads
        "ClientConnection.is_quick",  # the same
        "FrameReader._long_at",  # one for each of two types
        "Transactions.commands",  # how each of its four is served
        "Channels.commands",  # the same
        "SessionTable._left_behind",  # freed bit by bit as time passes in the log: not at rest
        "Places._marks",  # one for many entries of the log, which snapshots bound
    },
)
_FOR_EACH_CONNECTION: Final = ("Clients.connected", "KeyClients.connected", "Tracking._connected")
_FOR_EACH_NODE: Final = (  # of any group
    *("GroupTable._first_slots", "Neighbours.by_id", "_Passage._connections", "Division._moved"),
    *("Links.refused_for", "Timekeeper._warn_at"),
)
_ASKED_MAX: Final = 200  # pipelines that simulated clients wait for at once, all together


def check_at_work(machine: ServerMachine, limits: Limits) -> None:
    life = machine.life
    if life is None or not life.has_begun:
        return
    pipeline = limits.pipeline_commands_max + 1  # and one for what is not a command
    bounds: Bounds = {
        **memory.CORE_AT_WORK,
        "Turn._orders": 0,  # nothing is left of a fact
        "Clients.touched": 0,
        "KeyClients.touched": 0,
        "Links.outgoing": 0,
        "Link.outgoing": 0,
        "ClientConnection.owed": pipeline + _ASKED_MAX,  # with messages and other news
        "ClientConnection.open_reads": pipeline,
        # Pieces behind a command that another node does, bounded by their bytes: they may be tiny.
        "RequestParser._fed": 10_000,
        "FrameReader._buffer": FRAME_BYTES_MAX,
        "ReplyDeadlines._owed": ANSWERED_MAX + 2 * _ASKED_MAX,
        # What is on the disk has a bound of its own; few files are still on their way.
        "WriteAheadLog._segments": _segments(machine) + BUSY_MAX,
        "Places._ends": _segments(machine) + BUSY_MAX,
        "SnapshotFiles._finished": len(machine.directory.listing()) + BUSY_MAX,
    }
    memory.check(machine.name, _WALK.holdings(life.server, "server"), bounds)


def rest_of(cluster: ServerCluster) -> Rest:
    """To be awaited once all clients have left; something may still read a useless file."""

    def find() -> Iterator[TooMuch]:
        for machine in cluster.machines:
            if machine.life is not None and machine.life.has_begun:
                holdings = _WALK.holdings(machine.life.server, "server")
                yield from too_much(machine.name, holdings, _at_rest(cluster, machine))
                sizes = {file.name: file.size_bytes for file in machine.directory.listing()}
                yield from [(machine.name, name, sizes[name]) for name in useless_files(machine)]

    return Rest(find)


def _segments(machine: ServerMachine) -> int:
    return sum(segment_number(file.name) is not None for file in machine.directory.listing())


def _at_rest(cluster: ServerCluster, machine: ServerMachine) -> Bounds:
    process, life = machine.running
    connections = len(process.sockets.ends)
    others = len(life.status.configuration.members)
    hosts = {one.host for one in cluster.machines}
    # The news that a client has left may have been lost for ever: then it has not for the server.
    half_open = sum(
        end.peer.is_gone or end.peer.sockets.host not in hosts
        for end in process.sockets.ends.values()
    )
    asked = BUSY_MAX if half_open else 0
    bounds = {
        **memory.core_at_rest(life),
        "Switchboard._endpoints": connections,
        "Clients.connected": half_open,
        "Clients._held": half_open,
        "KeyClients.connected": half_open,
        "KeyClients._held": half_open,
        "ClientConnection.owed": asked,
        "ClientConnection.library": asked,  # its name and version
        "RequestParser._fed": asked,
        "RequestParser._arguments": asked,
        "Links._links": connections,
        "Links._newest": others,
        "Routes._routes": others,
        "Links._once_members": cluster.lives,
        "_Round.awaited": others,  # nodes that were to compare, and may have been away
        "_Round.digests": others,
        "AlikeStrings._counts": BUSY_MAX,  # of the last script
        "Tracking._connected": half_open,
        "Links._refusals": BUSY_MAX,  # one for each reason for which peers were refused
        "Links.with_readers": others,  # for a minute after the last read
        "Hints._to_ask": cluster.lives,  # addresses that are asked one by one
        "ClientAddresses.hellos": cluster.lives,
        "Channels.hearers": 3,  # one for each kind of channel
        "Proposer._heard": cluster.lives,
        "Timers._waiting": 4 * IDLE_MAX,  # those that were taken back, since it was busy
        "Access.refused": BUSY_MAX,  # what ACL LOG shows
        "SlowCommands._found": BUSY_MAX,  # what SLOWLOG shows
        "Latencies._moments": BUSY_MAX,  # what LATENCY HISTORY shows
        "Leadership._names": BUSY_MAX,  # by which clients have asked a Sentinel for the master
        "Interpreter._functions": BUSY_MAX,  # scripts that Lua has compiled
        "Registration.functions": BUSY_MAX,  # those of the library that was last used
        "Waiting._taken": BUSY_MAX,  # keys from which clients have taken something
        "Releases._hellos": cluster.lives,
        "Clocks._ahead_ms": cluster.lives,
        "Timekeeper._warn_at": others,
        "HealthLog._seen": 10 + others,  # one for each kind of warning
        "WriteAheadLog._segments": _segments(machine),
        "Places._ends": _segments(machine) + BUSY_MAX,  # deleted files stay until a snapshot
        "SnapshotFiles._finished": 1,
        "ReadBack._reads": TRANSFERS_MAX,  # those that were given up
        "SessionTable._sessions": BUSY_MAX,  # clients may come back to them
        "LiveSession.results": _ASKED_MAX,
    }
    if cluster.scenario.divisions:
        # Nodes of other groups are clients, also for their own clients that have not left.
        bounds |= dict.fromkeys(_FOR_EACH_CONNECTION, connections)
        bounds |= dict.fromkeys(_FOR_EACH_NODE, cluster.lives)
        bounds |= {"Passing._passages": half_open, "GroupConnection._handshake": BUSY_MAX}
    return bounds


def useless_files(machine: ServerMachine) -> Iterator[str]:
    mark = machine.disk.platter.snapshot
    if mark is not None and not machine.is_damaged:  # else it is not known what was in them
        yield from _old_segments(machine, mark)
    for file in machine.directory.listing():
        part = received_entry(file.name)
        if mark is None:
            is_of_use = part is not None
        elif part is not None:  # the beginning of a later snapshot
            is_of_use = part > mark.last_included
        else:
            is_of_use = has_file(mark) and file.name == snapshot_name(mark.last_included)
        if segment_number(file.name) is None and not is_of_use:
            yield file.name


def _old_segments(machine: ServerMachine, mark: SnapshotMark) -> Iterator[str]:
    """Those before the one that names the snapshot, as long as it covers all that is in them."""
    for file in machine.directory.listing():  # sorted: their names are as long as each other
        number = segment_number(file.name)
        if number is None:
            continue
        if number >= machine.disk.named_in:
            return
        frames = SegmentReader(number).feed(machine.directory.read(file.name))
        writes = [frame.record for frame in frames if isinstance(frame.record, Write)]
        highest = max((entry.id.index for write in writes for entry in write.entries), default=0)
        if highest > mark.before_log.index:
            return
        yield file.name
