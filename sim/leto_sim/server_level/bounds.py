"""What a server holds, in memory and on its disk, is bounded, at work and at rest."""

from collections.abc import Iterator
from typing import Final

from leto.raft.actions import Write
from leto.raft.entries import SnapshotMark
from leto.server import Limits
from leto.server.host.timers import CANCELLED_ENTRIES_MAX
from leto.server.log.deadlines import COMPLETED_KEPT_MAX
from leto.wal import SegmentReader, has_file, parse_received_name, segment_number, snapshot_name
from leto.wal.snapshot_verifier import TRANSFERS_MAX
from leto.wire import FRAME_BYTES_MAX
from leto_sim.checkers import memory
from leto_sim.checkers.memory import (
    DEFAULT_SIZE_MAX,
    Bounds,
    Excess,
    IdleMemoryCheck,
    ObjectWalker,
    find_excess,
)
from leto_sim.server_level.cluster import ServerCluster, ServerMachine

_WALKER: Final = ObjectWalker(
    "leto.",
    memory.CORE_SKIPPED_FIELDS
    | {
        "KeyValueMachine._databases",  # what is replicated
        "Databases._keyspaces",  # the same, as scripts and restores reach it
        "Keyspace._rows",
        "Scripts._databases",  # the same
        "Libraries._databases",
        "SourceCache._databases",
        "Users._databases",
        "AccessControl.users",
        "ConsistencyCheck._frozen_state",  # the same as it was, until all nodes have compared it
        "ConsistencyCheck._outgoing_chunks",
        "ChecksumExchange._last_check",  # the last one
        "RuntimeConfig.tuning",  # one for each parameter that an operator has set
        "HashCollisionCounter._counts",  # of the last script; the number of places is fixed
        "ResultChecksum._sums",  # of the last comparisons
        "ResultChecksum._votes",
        "Router.handlers",  # how each is served
        "Router.immediate_handlers",
        "CommandDispatcher.handlers",
        "CommandDispatcher.immediate_handlers",
        "LeaderCommands.extra_handlers",
        "NodeCommands.handlers",
        "NodeCommands.immediate_handlers",
        "AclCommands.handlers",
        "Statistics.calls",  # one for each command
        "Statistics.rejected_calls",
        "Redirector.cross_slot_stats",
        "Databases.script_calls",
        "Statistics.script_calls",  # the same
        "Statistics.failed_calls",
        "Statistics.error_counts",  # a few kinds
        "LatencyMonitor._histograms",  # one for each command
        "CommandStats._name_cache",  # one for each command, or a few
        "CommandStats._total_us",
        "CommandStats._histograms",
        "KeyspaceStats._name_cache",
        "KeyspaceStats._total_us",
        "KeyspaceStats._histograms",
        "DiskForecast._min_free_bytes",  # one for each of the last minutes
        "CommitLatency.bucket_counts",  # one for each range of times
        "ConnectionTable._acceptors",  # one for each port
        "ClientConnection.reply_rounds",  # one for writes and one for reads
        "ClientConnection.is_closed_loop",  # the same
        "FrameReader._long_at",  # one for each of two types
        "Transactions.handlers",  # how each of its four is served
        "PubSub.handlers",  # the same
        "SessionTable._pending_free",  # freed bit by bit as time passes in the log: not at rest
        "EntryPositions._points",  # one for many entries of the log, which snapshots bound
    },
)
_FOR_EACH_CONNECTION: Final = (
    "ClientTable.connected",
    "KeyValueClientTable.connected",
    "ClientTracking._connected",
)
_FOR_EACH_NODE: Final = (  # of any group
    *(
        "ShardMap._first_slots",
        "ShardGossip.remote_shards",
        "_ProxySession._connections",
        "Split._moved_node_ids",
    ),
    *("Links.rejection_reasons", "LogClock._next_warning_at"),
)
_PENDING_PIPELINES_MAX: Final = (
    200  # pipelines that simulated clients wait for at once, all together
)


def check_busy_memory(machine: ServerMachine, limits: Limits) -> None:
    life = machine.incarnation
    if life is None or not life.has_started:
        return
    pipeline = limits.pipeline_commands_max + 1  # and one for what is not a command
    bounds: Bounds = {
        **memory.CORE_BUSY_BOUNDS,
        "Turn._orders": 0,  # nothing is left of a fact
        "ClientTable.flush_queue": 0,
        "KeyValueClientTable.flush_queue": 0,
        "Links.outgoing": 0,
        "Link.outgoing": 0,
        "ClientConnection.pending": pipeline
        + _PENDING_PIPELINES_MAX,  # with messages and other news
        "ClientConnection.unbatched_reads": pipeline,
        # Pieces behind a command that another node does, bounded by their bytes: they may be tiny.
        "RequestParser._fed": 10_000,
        "FrameReader._buffer": FRAME_BYTES_MAX,
        "ReplyDeadlines._pending": COMPLETED_KEPT_MAX + 2 * _PENDING_PIPELINES_MAX,
        # What is on the disk has a bound of its own; few files are still on their way.
        "WriteAheadLog._segments": _segment_count(machine) + DEFAULT_SIZE_MAX,
        "EntryPositions._segment_ends": _segment_count(machine) + DEFAULT_SIZE_MAX,
        "SnapshotFiles._finished": len(machine.directory.listing()) + DEFAULT_SIZE_MAX,
    }
    memory.check_bounds(machine.name, _WALKER.container_sizes(life.server, "server"), bounds)


def make_idle_check(cluster: ServerCluster) -> IdleMemoryCheck:
    """To be awaited once all clients have left; something may still read a useless file."""

    def find() -> Iterator[Excess]:
        for machine in cluster.machines:
            if machine.incarnation is not None and machine.incarnation.has_started:
                holdings = _WALKER.container_sizes(machine.incarnation.server, "server")
                yield from find_excess(machine.name, holdings, _idle_bounds(cluster, machine))
                sizes = {file.name: file.size_bytes for file in machine.directory.listing()}
                yield from [(machine.name, name, sizes[name]) for name in obsolete_files(machine)]

    return IdleMemoryCheck(find)


def _segment_count(machine: ServerMachine) -> int:
    return sum(segment_number(file.name) is not None for file in machine.directory.listing())


def _idle_bounds(cluster: ServerCluster, machine: ServerMachine) -> Bounds:
    process, life = machine.running
    connections = len(process.sockets.ends)
    others = len(life.status.configuration.members)
    hosts = {one.host for one in cluster.machines}
    # The news that a client has left may have been lost for ever: then it has not for the server.
    half_open = sum(
        end.peer.is_gone or end.peer.sockets.host not in hosts
        for end in process.sockets.ends.values()
    )
    asked = DEFAULT_SIZE_MAX if half_open else 0
    bounds = {
        **memory.core_idle_bounds(life),
        "ConnectionTable._endpoints": connections,
        "ClientTable.connected": half_open,
        "ClientTable._buffered_bytes_by_client": half_open,
        "KeyValueClientTable.connected": half_open,
        "KeyValueClientTable._buffered_bytes_by_client": half_open,
        "ClientConnection.pending": asked,
        "ClientConnection.library_info": asked,  # its name and version
        "RequestParser._fed": asked,
        "RequestParser._arguments": asked,
        "Links._links": connections,
        "Links._newest_links": others,
        "PeerDialer._routes": others,
        "Links._ever_members": cluster.incarnation_count,
        "_CheckRound.awaited_nodes": others,  # nodes that were to compare, and may have been away
        "_CheckRound.digests": others,
        "HashCollisionCounter._counts": DEFAULT_SIZE_MAX,  # of the last script
        "ClientTracking._connected": half_open,
        "Links._rejection_counts": DEFAULT_SIZE_MAX,  # one for each reason for which peers were refused
        "Links.peers_with_readers": others,  # for a minute after the last read
        "PeerDiscovery._probed": cluster.incarnation_count,  # addresses that are asked one by one
        "ClientAddresses.hellos": cluster.incarnation_count,
        "PubSub.subscribers": 3,  # one for each kind of channel
        "Proposer._last_batch_by_node": cluster.incarnation_count,
        "Timers._heap": 4 * CANCELLED_ENTRIES_MAX,  # those that were taken back, since it was busy
        "AccessControl.acl_log": DEFAULT_SIZE_MAX,  # what ACL LOG shows
        "SlowLog._entries": DEFAULT_SIZE_MAX,  # what SLOWLOG shows
        "LatencyMonitor._spikes": DEFAULT_SIZE_MAX,  # what LATENCY HISTORY shows
        "Topology._requested_names": DEFAULT_SIZE_MAX,  # by which clients have asked a Sentinel for the master
        "Interpreter._functions": DEFAULT_SIZE_MAX,  # scripts that Lua has compiled
        "Registration.functions": DEFAULT_SIZE_MAX,  # those of the library that was last used
        "BlockedClients._fairness_debts": DEFAULT_SIZE_MAX,  # keys from which clients have taken something
        "PeerVersions._hellos": cluster.incarnation_count,
        "PeerClocks._offsets_ms": cluster.incarnation_count,
        "LogClock._next_warning_at": others,
        "HealthLog._next_log_at": 10 + others,  # one for each kind of warning
        "WriteAheadLog._segments": _segment_count(machine),
        "EntryPositions._segment_ends": _segment_count(machine)
        + DEFAULT_SIZE_MAX,  # deleted files stay until a snapshot
        "SnapshotFiles._finished": 1,
        "SnapshotVerifier._reads": TRANSFERS_MAX,  # those that were given up
        "SessionTable._sessions": DEFAULT_SIZE_MAX,  # clients may come back to them
        "LiveSession.results": _PENDING_PIPELINES_MAX,
    }
    if cluster.scenario.divisions:
        # Nodes of other groups are clients, also for their own clients that have not left.
        bounds |= dict.fromkeys(_FOR_EACH_CONNECTION, connections)
        bounds |= dict.fromkeys(_FOR_EACH_NODE, cluster.incarnation_count)
        bounds |= {
            "ShardProxy._sessions": half_open,
            "ShardConnection._handshake": DEFAULT_SIZE_MAX,
        }
    return bounds


def obsolete_files(machine: ServerMachine) -> Iterator[str]:
    mark = machine.disk.durable_state.snapshot
    if mark is not None and not machine.is_damaged:  # else it is not known what was in them
        yield from _old_segments(machine, mark)
    for file in machine.directory.listing():
        part = parse_received_name(file.name)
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
        if number >= machine.disk.snapshot_segment:
            return
        frames = SegmentReader(number).feed(machine.directory.read(file.name))
        writes = [frame.record for frame in frames if isinstance(frame.record, Write)]
        highest = max((entry.id.index for write in writes for entry in write.entries), default=0)
        if highest > mark.before_log.index:
            return
        yield file.name
