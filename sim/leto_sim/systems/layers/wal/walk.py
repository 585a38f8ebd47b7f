"""A walk that tests the write-ahead log: random calls, with crashes in between.

Calls only queue disk steps. After each action the disk performs a few of them, so crashes hit every
point of a rollover, a compaction or a recovery. Some actions crash or damage a copy of the
directory, so that one walk checks many moments without ever restarting.
"""

from itertools import takewhile
from random import Random
from typing import Final
from zlib import crc32

import attrs

from leto.raft.actions import Compact, ReadEntries, ReadSnapshotChunk, Write
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, Entry, HardState, Noop, Payload, SnapshotChunk, SnapshotMark
from leto.raft.types import EntryId, Index, NodeId
from leto.wal import Corrupt, SnapshotVerifier, SnapshotWriter, extract_entries, read_chunk
from leto.wire import ClusterId
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.systems.layers.wal.driver import READS_WHAT_WAS_WRITTEN, LogDriver, Sizes
from leto_sim.systems.layers.wal.model import StoredState, content_of
from leto_sim.systems.servers.damage import NO_DAMAGE_RESTORED
from leto_sim.systems.servers.disk import SimulatedDirectory
from leto_sim.systems.servers.file_damage import (
    append_wrong_record,
    damage_a_file,
    delete_all_segments,
    flip_bit,
    misdirect_frame,
)
from leto_sim.world.result import PropertyViolated

SPACE_IS_FREED: Final = "compaction deletes obsolete files"
_FILES_AFTER_COMPACTION_MAX: Final = 4  # a snapshot, and the previous, current and next segment
_COMMAND_SIZES: Final = (0, 1, 8, 8, 30, 150, 700)
_SNAPSHOT_SIZES: Final = (1, 100, 250, 400, 700)


@attrs.define
class _Incarnation:
    """The snapshot work of the running node, which a crash forgets."""

    snapshot_writer: SnapshotWriter | None = None
    incoming_snapshot_id: EntryId | None = None
    received_bytes: int = 0
    is_chunk_pending: bool = False
    is_metadata_write_pending: bool = False  # a write with snapshot metadata is not durable yet
    verifier: SnapshotVerifier = attrs.field(factory=SnapshotVerifier)


class WalWalk(Walk):
    """A test run on one node's log and snapshot files. Each `@action` is a kind of random step."""

    level = "wal-walk"
    main_checks = ("the log that is recovered from disk matches a reference model",)
    step_counts = (15, 40, 100)
    limit_choices = {  # noqa: RUF012 - never changed
        "sizes.segment_bytes": (None, 1, 300, 300, 700, 2000),
        "sizes.preallocate_bytes": (None, 64, 600),
        "sizes.read_bytes": (None, None, 37, 100),
        "joins": (None, 1),
        "ROLL_MIN_BYTES": (None, 1, 300),
        "INDEX_INTERVAL_BYTES": (None, 1, 200),
        "LONG_BYTES": (None, 100),
        "TRANSFERS_MAX": (None, 1),
    }

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        """Create the driver of a node that bootstraps a cluster or joins with an empty log."""
        super().__init__(scenario, system, traced=traced)
        bootstrapped = StoredState(
            snapshot=SnapshotMark(configuration=_configuration(1)), cluster_id=1
        )
        initial_state = StoredState() if scenario.option("joins") else bootstrapped
        self._driver = LogDriver(scenario.settings("sizes", Sizes()), initial_state, self.journal)
        self._node = _Incarnation()
        self._commit_index: Index = 0  # entries up to here are never truncated
        self._highest_index: Index = 0

    def start(self) -> None:
        """Recover and open the log, and resume any snapshot that was partly received."""
        partial_snapshot = self._driver.start()
        self._node = _Incarnation()
        if partial_snapshot is not None:
            self._node.incoming_snapshot_id, self._node.received_bytes = (
                partial_snapshot.last_included,
                partial_snapshot.size_bytes,
            )

    def take(self, step: Step, rng: Random) -> None:
        """Perform the action, and then a random number of the queued disk operations.

        If the log is still being opened, finish that first, unless the action is a crash.
        """
        if not self._driver.is_open and step.action not in ("crash", "crash_a_copy", "fail_sync"):
            self._driver.run_disk_steps()
        self._commit_index = max(self._commit_index, self._driver.latest_state.last_included.index)
        self.journal.log_event(step.action)
        super().take(step, rng)
        self._driver.run_disk_steps(rng.choice((0, 1, 2, 3, 5, 8, 100)))

    def finish(self) -> None:
        """Check that compaction frees the disk: empty the log, and require that few files remain.

        First crash, half of the time. Then install a leader's snapshot whose index is beyond every
        entry that was ever written, and compact.
        """
        driver, rng = self._driver, Random(self.scenario.seed)
        driver.run_disk_steps()
        if rng.randrange(2):
            self.crash(rng)
            driver.run_disk_steps()
        node = self._node
        index = (
            max(
                self._highest_index,
                0 if node.incoming_snapshot_id is None else node.incoming_snapshot_id.index,
            )
            + 1
        )
        last_included = EntryId(self._term + 1, index)
        node.snapshot_writer, node.incoming_snapshot_id, node.received_bytes = (
            None,
            last_included,
            0,
        )
        while driver.latest_state.last_included != last_included:
            self.receive_chunk(rng)
            driver.run_disk_steps()
        self.compact(rng)
        driver.run_disk_steps()
        driver.recover(driver.directory)
        names = [file.name for file in driver.directory.listing()]
        if len(names) > _FILES_AFTER_COMPACTION_MAX:
            raise PropertyViolated(
                SPACE_IS_FREED, f"the log is empty, but these files remain: {names}"
            )

    # --- The log ---

    @property
    def _term(self) -> int:
        """The current term, once all issued writes are durable."""
        return self._driver.latest_state.hard_state.current_term

    @property
    def _durable_entries(self) -> list[Entry]:
        """The entries that every crash leaves in the log."""
        first, *later = self._driver.possible_states
        logs = [{entry.id: entry for entry in state.entries} for state in later]
        # A pending truncation replaces an entry, even if the new one happens to be equal.
        return [entry for entry in first.entries if all(log.get(entry.id) is entry for log in logs)]

    @action(share=1, weight=6)
    def append(self, rng: Random) -> None:
        """Append a few entries to the log, sometimes in a new term."""
        self._driver.write(self._draw_write(rng, None))

    @action(share=0.7, weight=4)
    def append_group(self, rng: Random) -> None:
        """Append writes that share a sync. Half of the time, other steps come before that sync."""
        for _ in range(rng.randint(1, 5)):
            self._driver.write_without_sync(self._draw_write(rng, None))
        if rng.randrange(2):
            self._driver.sync()

    @action(share=0.6, weight=2)
    def truncate(self, rng: Random) -> None:
        """Replace the uncommitted entries from a random index on, if there are any."""
        last_index = self._driver.latest_state.last.index
        if self._commit_index < last_index:
            write = self._draw_write(rng, rng.randint(self._commit_index + 1, last_index))
            rng.choice((self._driver.write, self._driver.write_without_sync))(write)

    def _draw_write(self, rng: Random, truncate_from: Index | None) -> Write:
        """Draw a write of some entries, possibly after a truncation and in a new term."""
        write = Write(seq=0, truncate_from=truncate_from)
        if not self._term or not rng.randrange(4):
            write.hard_state = HardState(self._term + 1)
        state = self._driver.latest_state.after(write)
        term = rng.randint(max(state.last.term, 1), state.hard_state.current_term)
        count = rng.choice((0 if truncate_from else 1, 1, 1, 2, 5))
        ids = [EntryId(term, state.last.index + 1 + offset) for offset in range(count)]
        write.entries = tuple(Entry(each, self._draw_payload(rng, each)) for each in ids)
        self._highest_index = max(self._highest_index, state.last.index + count)
        return write

    def _draw_payload(self, rng: Random, entry_id: EntryId) -> Payload:
        """Draw a payload. As after a split, it can differ from a truncated one with the same id."""
        data = content_of(entry_id, rng.choice(_COMMAND_SIZES))
        payloads: list[Payload] = [Noop(), _configuration(2), Command(data, crc32(data))]
        payloads += [Command(data)] * 7
        return rng.choice(payloads)

    @action()
    def vote(self, rng: Random) -> None:
        """Write a random vote, in the current or the next term."""
        voted_for = rng.choice((None, NodeId(rng.getrandbits(64) | 1)))
        hard_state = HardState(self._term + rng.randrange(2), voted_for, bool(rng.randrange(2)))
        self._driver.write(Write(seq=0, hard_state=hard_state))

    @action(share=0.3, weight=0.5)
    def change_cluster(self, rng: Random) -> None:
        """Join a cluster, or move to a new shard."""
        driver, cluster_id = self._driver, ClusterId(rng.getrandbits(64) | 1)
        write = Write(seq=0, hard_state=driver.latest_state.hard_state, cluster_id=cluster_id)
        if rng.randrange(2):
            driver.write(write)
        else:
            driver.append(lambda: driver.log.operations_for_cluster(cluster_id), write)

    @action(share=0.6, weight=2)
    def read_entries(self, rng: Random) -> None:
        """Read old entries for a follower. One read in four returns a flipped bit."""
        entries, driver = self._durable_entries, self._driver
        if not entries:
            return
        entries = entries[rng.randrange(len(entries)) :][: rng.randint(1, 6)]
        wanted = tuple(takewhile(lambda entry: entry.id.term == entries[0].id.term, entries))
        request = ReadEntries(read=0, first=wanted[0].id, last_index=wanted[-1].id.index)
        step, is_damaged = driver.log.step_for_entries(request), not rng.randrange(4)

        def check() -> None:
            """Perform the read; it must return a prefix of the entries, or report the damage."""
            data = driver.directory.perform(step) or b""
            result = extract_entries(flip_bit(data, rng) if is_damaged else data, step, request)
            is_right = isinstance(result, tuple) and result and result == wanted[: len(result)]
            if not is_right and not (is_damaged and isinstance(result, Corrupt)):
                raise PropertyViolated(READS_WHAT_WAS_WRITTEN, f"{request} returns {result}")

        driver.submit((), check)

    # --- Snapshots ---

    @action(share=0.8, weight=4)
    def snapshot(self, rng: Random) -> None:
        """Write the file of a local snapshot, or record the metadata of the one written before.

        The snapshot ends at a random durable entry, which counts as committed from then on. Do
        nothing while the metadata of another snapshot is not yet durable.
        """
        node, driver = self._node, self._driver
        if node.is_metadata_write_pending:
            return
        if node.snapshot_writer is not None:
            self._record_own_snapshot(node.snapshot_writer, rng)
            return
        newer_entry_ids = [
            entry.id
            for entry in self._durable_entries
            if entry.id > driver.latest_state.last_included
        ]
        if newer_entry_ids:
            last_included = rng.choice((newer_entry_ids[-1], rng.choice(newer_entry_ids)))
            self._commit_index = max(self._commit_index, last_included.index)
            if not driver.has_space:
                driver.append(driver.log.operations_before_snapshot)
            node.snapshot_writer = driver.log.snapshots.take(last_included)
            content, chunk_bytes = content_of(last_included, rng.choice((0, *_SNAPSHOT_SIZES))), 300
            for offset in range(0, len(content), chunk_bytes):
                driver.submit(node.snapshot_writer.append(content[offset : offset + chunk_bytes]))

    def _record_own_snapshot(self, writer: SnapshotWriter, rng: Random) -> None:
        """Make a written snapshot current, unless a leader's snapshot has superseded it.

        `before_log` is the entry up to which the log may be compacted. It is sometimes older than
        the snapshot's last entry, so that trailing entries are kept.
        """
        state, taken, self._node.snapshot_writer = self._driver.latest_state, writer.taken, None
        last = taken.last_included
        if state.last_included.index < last.index:
            older = [entry.id for entry in state.entries if entry.id <= last]
            mark = SnapshotMark(
                last_included=last,
                configuration=_configuration(rng.choice((1, 2))),
                size_bytes=taken.size_bytes,
                checksum=taken.checksum,
                before_log=rng.choice((last, last, rng.choice([state.before_log, *older]))),
            )
            self._write_snapshot_metadata(Write(seq=0, snapshot=mark), rng)

    def _write_snapshot_metadata(self, write: Write, rng: Random) -> None:
        """Write snapshot metadata. Usually compact once it is durable, as a node does."""
        node = self._node
        node.is_metadata_write_pending, compacts = True, rng.randrange(4)

        def on_recorded() -> None:
            """Mark the snapshot's metadata as durable, and compact if that was chosen."""
            node.is_metadata_write_pending = False
            if compacts:
                self.compact(rng)

        self._driver.write(write, on_recorded)

    @action(share=0.7, weight=5)
    def receive_chunk(self, rng: Random) -> None:
        """Store the next chunk of a leader's snapshot. With the last one, install the snapshot.

        Do nothing while the previous chunk or snapshot metadata is not yet durable. As in Raft, the
        whole log is discarded unless it contains the snapshot's last entry.
        """
        node, driver = self._node, self._driver
        if node.is_chunk_pending or node.is_metadata_write_pending:
            return
        if (
            node.incoming_snapshot_id is None
            or node.incoming_snapshot_id.index <= self._commit_index
        ):
            self.restart_transfer(rng)
        last_included, offset = node.incoming_snapshot_id, node.received_bytes
        assert last_included is not None, "a transfer was started"
        content = content_of(
            last_included, _SNAPSHOT_SIZES[last_included.index % len(_SNAPSHOT_SIZES)]
        )
        data = content[offset : offset + driver.sizes.chunk_bytes]
        write = Write(
            seq=0, chunk=SnapshotChunk(last_included=last_included, offset=offset, data=data)
        )
        node.received_bytes += len(data)
        if node.received_bytes < len(content):
            node.is_chunk_pending = True
            driver.write(write, lambda: setattr(node, "is_chunk_pending", False))
            return
        if all(entry.id != last_included for entry in driver.latest_state.entries):
            write.truncate_from = driver.latest_state.before_log.index + 1
        write.hard_state = (
            HardState(last_included.term) if last_included.term > self._term else None
        )
        write.snapshot = SnapshotMark(
            last_included=last_included,
            configuration=_configuration(2),
            size_bytes=len(content),
            checksum=crc32(content),
            before_log=last_included,
        )
        node.incoming_snapshot_id = None
        self._write_snapshot_metadata(write, rng)

    @action(share=0.3)
    def restart_transfer(self, rng: Random) -> None:
        """Start to receive another snapshot, or the same one again.

        Choose the id of its last included entry, which must be beyond the commit index.
        """
        node, last = self._node, self._driver.latest_state.last
        index = rng.randint(self._commit_index + 1, max(last.index, self._commit_index) + 3)
        candidates = [EntryId(self._term + 1, index), last, node.incoming_snapshot_id]
        newer = [item for item in candidates if item and item.index > self._commit_index]
        node.incoming_snapshot_id, node.received_bytes = rng.choice(newer), 0
        self._highest_index = max(self._highest_index, index)

    @action(share=0.7)
    def compact(self, _rng: Random) -> None:
        """Delete what the latest snapshot replaces, unless another snapshot is being written."""
        node, driver, state = self._node, self._driver, self._driver.latest_state
        if (
            node.snapshot_writer is None
            and not node.is_metadata_write_pending
            and state.snapshot is not None
        ):
            compact, has_space = Compact(state.before_log, state.last_included), driver.has_space
            if (
                node.incoming_snapshot_id is not None
                and node.incoming_snapshot_id <= state.last_included
            ):
                node.incoming_snapshot_id = None
            driver.append(
                lambda: driver.log.operations_for_compaction(compact, has_space=has_space)
            )

    @action(share=0.5, weight=3)
    def send_snapshot(self, rng: Random) -> None:
        """Read snapshot chunks as for a follower, maybe damaging one, which must be detected."""
        driver, mark = self._driver, self._driver.possible_states[0].snapshot
        if mark is None or not mark.size_bytes or self._node.is_metadata_write_pending:
            return
        offsets, transfer_id = range(0, mark.size_bytes, driver.sizes.chunk_bytes), rng.randrange(3)
        damaged_offset = rng.choice((None, rng.choice(offsets)))
        corruption_reports, chunk_count = [], rng.choice((1, len(offsets), len(offsets)))
        for offset in offsets[:chunk_count]:
            request = ReadSnapshotChunk(
                transfer=transfer_id,
                last_included=mark.last_included,
                offset=offset,
                size_bytes=min(driver.sizes.chunk_bytes, mark.size_bytes - offset),
            )
            data = driver.directory.perform(read_chunk(request)) or b""
            if offset == damaged_offset:
                data = rng.choice((flip_bit(data, rng), data[:-1]))
            corruption_reports.append(self._node.verifier.check(request, mark, data))
        if chunk_count == len(offsets) and any(corruption_reports) != (damaged_offset is not None):
            explanation = f"the offset of the damaged chunk is {damaged_offset}, but the verifier reports {corruption_reports}"
            raise PropertyViolated(NO_DAMAGE_RESTORED, explanation)

    # --- Faults ---

    @action(share=0.5, weight=2)
    def fill_or_free_disk(self, _rng: Random) -> None:
        """Toggle whether the disk has free space."""
        self._driver.has_space = not self._driver.has_space

    @action(share=0.7, weight=2)
    def crash(self, rng: Random) -> None:
        """Kill the process or cut the power, and start again."""
        self._crash(self._driver.directory, rng)
        self._restart()

    @action(share=0.5, weight=2)
    def fail_sync(self, rng: Random) -> None:
        """Let a sync fail, and start again with what it has left in the page cache."""
        self._driver.fail_next_sync(rng)
        self._restart()

    def _restart(self) -> None:
        self._commit_index = 0  # the next step restores it from the snapshot
        self.start()

    @action(share=0.3)
    def stop(self, rng: Random) -> None:
        """Shut down cleanly, check recovery on a damaged copy of the files, and start again.

        Sometimes only a few of the shutdown's disk operations are performed before the restart.
        """
        self._driver.run_disk_steps()
        self._driver.append(self._driver.log.operations_to_stop)
        self._driver.run_disk_steps(rng.choice((100, rng.randrange(8))))
        self.damage_a_copy(rng)
        self.crash(rng)

    @action(share=0.7, weight=4)
    def crash_a_copy(self, rng: Random) -> None:
        """Simulate a crash on a copy of the directory, and check what recovery returns."""
        self._driver.recover(self._crash(self._driver.directory.copy(), rng))

    @action(share=0.7, weight=6)
    def damage_a_copy(self, rng: Random) -> None:
        """Crash a copy of the directory, damage one of its files, and check the recovery."""
        directory = self._crash(self._driver.directory.copy(), rng)
        listing = directory.listing()
        (inflict,) = rng.choices((damage_a_file, misdirect_frame, delete_all_segments), (12, 4, 1))
        if damage := inflict(directory, rng):
            self.journal.log_event(damage.description)
            self._driver.recover(directory, damage, listing if damage.is_unlisted else ())

    @action(share=0.5, weight=3)
    def mislead_a_copy(self, rng: Random) -> None:
        """Crash a copy of the directory, append a wrong record, and check the recovery."""
        directory = self._crash(self._driver.directory.copy(), rng)
        log = self._driver.recover(directory)
        if log is not None and log.head is not None:
            damage = append_wrong_record(directory, log, rng)
            self.journal.log_event(damage.description)
            self._driver.recover(directory, damage)

    def _crash(self, directory: SimulatedDirectory, rng: Random) -> SimulatedDirectory:
        """Interrupt the next disk step in `directory`, mostly cut the power too, and return it."""
        self._driver.interrupt(directory, rng)
        if rng.randrange(3):
            self.journal.log_event("the power fails")
            directory.cut_power(rng)
        return directory


def _configuration(member_count: int) -> Configuration:
    """Return a configuration with the given number of members, named n1, n2 and so on."""
    numbers = range(1, member_count + 1)
    return Configuration(
        tuple(
            Member(node_id=NodeId(number), name=f"n{number}", address=f"a{number}")
            for number in numbers
        )
    )
