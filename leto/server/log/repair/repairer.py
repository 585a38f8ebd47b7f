"""The repair of a running node, and the periodic work that lets damage be detected.

If the node finds damaged or deleted files, its memory is still intact. It then begins a new
segment, whose head repeats the term and the vote, and has the Raft core take a snapshot that makes
all older files obsolete. It must not stop instead, because its memory may be the last intact copy.

If its memory lacks data too, the node records that it is to be replaced, and restarts; see
`startup`. That happens if its snapshot cannot be restored, or if the leader finds that it has lost
entries that it had acknowledged.
"""

from collections.abc import Callable
from typing import Final

from leto.raft.configuration import MemberRole
from leto.raft.events import Event, ReadFailed
from leto.raft.status import Status
from leto.raft.types import NodeId
from leto.server.host.host import EXIT_BAD_DATA, EXIT_RESTART, Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import Links
from leto.server.host.randomness import generate_id
from leto.server.host.tasks import start_task
from leto.server.host.timers import Timer
from leto.server.log.admission import AdmissionControl
from leto.server.log.machine_files import MachineFiles
from leto.server.log.repair.file_check import FileCheck
from leto.server.log.repair.state import (
    LAST_REPAIR_FILE,
    REPLACING_FILE,
    RepairState,
    describe_damage,
)
from leto.server.world import FilesDeleted
from leto.wal import Corrupt, Delete, DiskOperation, SyncDirectory, WriteAheadLog, segment_number
from leto.wal.corruption import rejoin_remedy
from leto.wal.recovery import is_wal_or_snapshot_file

REPAIR_POLL_INTERVAL_US: Final = 500_000
"""The log counts as quiet if it has not grown between two polls, so within a second."""


class Repairer:
    """The handler of all damage that is found after the node has booted."""

    def __init__(
        self,
        host: Host,
        state: RepairState,
        identity: NodeIdentity,
        log: WriteAheadLog,
        status: Status,
        links: Links,
        admission: AdmissionControl,
        emit_event: Callable[[Event], None],
        machine_files: MachineFiles | None,
    ) -> None:
        """Start the periodic work, if the settings enable automatic repair."""
        self._host = host
        self._state = state
        self._identity = identity
        self._log = log
        self._status = status
        self._links = links
        self._admission = admission
        self._emit_event = emit_event
        self._machine_files = machine_files
        self._is_restarting = False
        self._end_at_last_poll = self._confirmed_end = log.end
        self._poll_timer = Timer(host.timers, self._poll)
        if host.settings.repairs:
            self._poll_timer.set_in(REPAIR_POLL_INTERVAL_US)
            start_task(FileCheck(host, state, log, self.on_read_failed).run())

    # --- rewriting files from memory ---------------------------------------------

    def on_read_failed(self, damage: Corrupt, read_id: int = 0) -> None:
        """Start rewriting a damaged file from memory, or stop if automatic repair is off.

        `read_id` identifies the Raft core's read that found the damage, or is 0. `ReadFailed` makes
        the core take a new snapshot; for a damaged log without such a read, that is sent later.
        """
        if not self._host.settings.repairs:
            self._host.stop(EXIT_BAD_DATA, describe_damage(damage, self._host.settings))
            return
        is_log_damaged = segment_number(damage.file) is not None
        self._begin_rewrite(damage.finding, abandons_segments=is_log_damaged)
        if read_id or not is_log_damaged:
            self._emit_event(ReadFailed(read_id))

    def on_files_deleted(self, deleted: FilesDeleted) -> None:
        """Rewrite the files that another program has deleted, if the directory still exists."""
        state = self._state
        # Deleting a file once more makes the I/O layer close it, which frees its space.
        unused_names = [name for name in deleted.names if not is_wal_or_snapshot_file(name)]
        self._submit(tuple(map(Delete, unused_names)))
        state.damaged_files = tuple(
            name for name in state.damaged_files if name not in deleted.names
        )
        if deleted.is_directory_deleted and not state.is_directory_deleted:
            state.is_directory_deleted = True
            self._host.turn.log_error("repair: the data directory was deleted; writes are refused")
        elif used_names := [name for name in deleted.names if name not in unused_names]:
            self._begin_rewrite(f"{used_names[0]} was deleted", abandons_segments=True)

    def _begin_rewrite(self, reason: str, *, abandons_segments: bool) -> None:
        """Start rewriting this node's files from memory, and record the repair on disk.

        With `abandons_segments`, the existing log segments are no longer trusted, and a new one is
        started. The poll timer then continues the repair.
        """
        state, identity, turn = self._state, self._identity, self._host.turn
        if state.is_directory_deleted or self._admission.is_stopping:
            return
        if not state.is_rewriting:
            state.is_rewriting = True
            turn.log_error("repair: rewriting this node's files from memory", reason=reason)
            node_id = identity.node_id
            record = state.record_new_repair(
                turn.unix_ms, reason, identity.cluster_id, node_id, node_id
            )
            self._submit(record.disk_operations_to_store(LAST_REPAIR_FILE))
        if abandons_segments:
            self._submit(self._log.operations_to_abandon_segments())
        self._poll_timer.set_in(1)  # in a later turn, when the core knows of the damage

    def _continue_rewrite(self) -> None:
        """Advance the rewrite of damaged files: finish it, or request the snapshot that it needs.

        The damaged log segments end at `abandoned_until_index`, which is None once they are gone.
        When that entry is applied, `ReadFailed` makes the Raft core take a snapshot that replaces
        them.
        """
        if self._status.is_storage_damaged:
            return  # the core is already taking a snapshot
        abandoned_index = self._log.abandoned_until_index
        if abandoned_index is None:
            self._state.is_rewriting = False
            self._host.turn.log_info("repair: complete")
        elif self._status.last_applied >= abandoned_index:
            self._emit_event(ReadFailed(0))

    # --- replacing nodes ---------------------------------------------------------

    def replace_self(self, reason: str) -> None:
        """Leave the cluster and restart, in order to rejoin under a new id with an empty log.

        This is the repair for lost data. If it is not possible, stop with an error instead.
        """
        host, identity = self._host, self._identity
        if self._is_restarting:
            return
        obstacle = self._state.find_replacement_obstacle(host.settings)
        if obstacle is not None:
            remedy = rejoin_remedy(host.settings.wording.option("join"))
            message = f"the data directory is damaged: {reason}. {remedy} ({obstacle})"
            host.stop(EXIT_BAD_DATA, message)
            return
        self._is_restarting = True
        self._links.close("this node has lost data")
        new_id = NodeId(generate_id(host.rng))
        record = self._state.record_new_repair(
            host.turn.unix_ms, reason, identity.cluster_id, identity.node_id, new_id
        )
        host.disk_queue.submit(
            record.disk_operations_to_store(REPLACING_FILE),
            lambda _: host.stop(EXIT_RESTART, f"this node restarts to repair itself: {reason}"),
        )

    def refuse_followers_with_lost_entries(self) -> None:
        """Disconnect each follower that has lost acknowledged entries, and tell it why."""
        if self._host.settings.repairs:
            for follower in self._status.followers:
                if follower.has_lost_entries:
                    self._links.refuse_for_lost_data(follower.node_id)

    def _finish_replacement(self) -> None:
        """Delete the damaged files once this node has its old role again, and has caught up."""
        status, state = self._status, self._state
        member = status.committed_configuration.member(self._identity.node_id)
        is_promoted = member is not None and member.role is not MemberRole.JOINING
        if is_promoted and status.last_applied >= status.configuration_index:
            if self._machine_files is not None:
                self._machine_files.delete_set_aside()
            self._submit((*map(Delete, state.damaged_files), SyncDirectory()))
            state.damaged_files = ()
            self._host.turn.log_info("repair: complete")

    # --- periodic work -----------------------------------------------------------

    def _poll(self) -> None:
        """Advance a repair that is under way, and append an end marker to the log if it is idle."""
        state = self._state
        if self._admission.is_stopping or self._is_restarting or state.is_directory_deleted:
            return
        if state.is_rewriting:
            self._continue_rewrite()
        if state.damaged_files:
            self._finish_replacement()
        if self._host.settings.repairs:
            self._mark_end_of_idle_log()
        if self._host.settings.repairs or state.is_rewriting:
            self._poll_timer.set_in(REPAIR_POLL_INTERVAL_US)

    def _mark_end_of_idle_log(self) -> None:
        """Append an empty frame to the log if it has not grown since the last poll.

        Recovery can then tell damage to the last entry from a write that a crash has torn.
        """
        log = self._log
        is_idle = log.end == self._end_at_last_poll and log.is_synced
        if is_idle and log.end != self._confirmed_end and self._host.disk_space.has_space:
            self._submit(log.operations_to_confirm_end())
            self._confirmed_end = log.end
        self._end_at_last_poll = log.end

    def _submit(self, operations: tuple[DiskOperation, ...]) -> None:
        """Submit disk operations, if there are any. They also make the whole log durable."""
        if operations:
            operations += self._log.operations_to_sync()  # appends may be waiting for a sync
            end = self._log.end
            self._host.disk_queue.submit(operations, lambda _: self._log.synced(end))
