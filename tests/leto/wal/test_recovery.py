"""What a log holds after kills, power cuts and rotten bits.

The disk here is a model of the worst that a disk may do: of what was not synced, any
subset of sectors is lost, files end anywhere, and each change of the directory is kept
or undone on its own.
"""

from collections import deque
from collections.abc import Callable
from random import Random
from unittest import mock
from zlib import crc32

import attrs
import pytest
from hypothesis import given, note
from hypothesis import strategies as st

from leto.raft.actions import Compact, ReadEntries, Write
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, Entry, HardState, SnapshotChunk, SnapshotMark, SnapshotPart
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from leto.wal.chain import Segment
from leto.wal.corruption import UPGRADE_REMEDY, Corrupt
from leto.wal.disk_ops import Delete, ReadAt, Rename, SyncDirectory, SyncFile, Truncate, WriteAt
from leto.wal.entry_reader import extract_entries
from leto.wal.frames import SPARE_NAME, SegmentReader, encode_frame, segment_name, segment_number
from leto.wal.log import create_log, open_log
from leto.wal.records import NOWHERE, ClusterJoined, Owner, Position, SegmentHead
from leto.wal.recovery import Recovered, Recovery
from leto.wal.snapshots import SnapshotReader, has_file
from leto.wire.values import NO_CLUSTER, ClusterId

SECTOR = 512
CHUNK = 600
IDENTITY = Owner(NodeId(1), "id1")
MEMBERS = Configuration((Member(node_id=NodeId(1), name="id1", address="host:15379"),))
SNAPSHOT_FILE = "snapshot-5-1.snapshot"


# --- a disk that loses what it may ------------------------------------------------------


@attrs.define(eq=False)
class File:
    content: bytearray = attrs.field(factory=bytearray)
    durable: bytes = b""

    def cut_power(self, dice):
        size = dice.randint(*sorted((len(self.durable), len(self.content))))
        after = bytearray(size)
        for at in range(0, size, SECTOR):
            source = self.content if dice.random() < 0.5 else self.durable
            sector = bytes(source[at : min(at + SECTOR, size)])
            after[at : at + len(sector)] = sector
        self.content = after
        self.durable = bytes(after)


class Disk:
    def __init__(self):
        self.files = {}
        self._durable = {}
        self._changes = []

    def perform(self, steps):
        return [data for step in steps if (data := self._perform(step)) is not None]

    def cut_power(self, dice):
        names = dict(self._durable)
        for change in self._changes:
            if dice.random() < 0.5:
                names.update({name: file for name, file in change.items() if file is not None})
                for name in [name for name, file in change.items() if file is None]:
                    names.pop(name, None)
        for file in {id(file): file for file in (*names.values(), *self.files.values())}.values():
            file.cut_power(dice)
        self.files, self._durable, self._changes = names, dict(names), []

    def listing(self):
        return sorted((name, len(file.content)) for name, file in self.files.items())

    def recover(self, piece_bytes=700):
        recovery = Recovery(self.listing(), chunk_bytes=CHUNK, piece_bytes=piece_bytes)
        while (step := recovery.step) is not None:
            recovery.feed(self.perform([step])[0])
        assert recovery.outcome is not None
        return recovery.outcome

    def _perform(self, step):
        match step:
            case WriteAt(file=name, offset=offset, data=data):
                if name not in self.files:
                    self._change({name: File()})
                content = self.files[name].content
                content.extend(bytes(max(0, offset - len(content))))
                content[offset : offset + len(data)] = data
            case Truncate(file=name, size_bytes=size):
                del self.files[name].content[size:]
            case SyncFile(file=name):
                self.files[name].durable = bytes(self.files[name].content)
            case Rename(file=name, to=to):
                self._change({to: self.files[name], name: None})
            case Delete(file=name):
                if name in self.files:
                    self._change({name: None})
            case SyncDirectory():
                self._durable, self._changes = dict(self.files), []
            case ReadAt(file=name, offset=offset, size_bytes=size):
                return bytes(self.files[name].content[offset : offset + size])
            case _:
                raise AssertionError(step)
        return None

    def _change(self, change):
        self._changes.append(change)
        for name, file in change.items():
            if file is None:
                self.files.pop(name)
            else:
                self.files[name] = file


# --- a node's life, and what it may remember of it --------------------------------------


@attrs.frozen(kw_only=True)
class Memory:
    hard_state: HardState = attrs.field(factory=HardState)
    snapshot: SnapshotMark | None = None
    entries: tuple[Entry, ...] = ()
    cluster_id: ClusterId = NO_CLUSTER

    @property
    def before_log(self):
        return BEFORE_LOG if self.snapshot is None else self.snapshot.before_log

    @property
    def last_included(self):
        return BEFORE_LOG if self.snapshot is None else self.snapshot.last_included

    @property
    def last(self):
        return self.entries[-1].id if self.entries else self.before_log

    def after(self, write):
        kept = [
            entry
            for entry in self.entries
            if write.truncate_from is None or entry.id.index < write.truncate_from
        ]
        snapshot = write.snapshot or self.snapshot
        first = 1 if snapshot is None else snapshot.before_log.index + 1
        return attrs.evolve(
            self,
            hard_state=write.hard_state or self.hard_state,
            snapshot=snapshot,
            entries=tuple(e for e in (*kept, *write.entries) if e.id.index >= first),
        )


def memory_of(recovered):
    head = recovered.head
    if head is None:
        return Memory()
    return Memory(
        hard_state=head.hard_state,
        snapshot=head.snapshot,
        entries=recovered.entries,
        cluster_id=head.cluster_id,
    )


class Life:
    """One life of a node: it writes, with some jobs in flight, until it is ended."""

    def __init__(self, disk, opened, memory, dice):
        self.disk = disk
        self.log = opened.log
        self.dice = dice
        self.memories = [memory]  # the first is durable; each further one may be
        self.jobs = deque()
        self.in_flight_max = dice.randint(0, 2)

    @property
    def now(self):
        return self.memories[-1]

    def live(self, acts):
        for act in acts:
            ACTS[act % len(ACTS)](self)
            self.finish_jobs(self.in_flight_max)

    def finish_jobs(self, but=0):
        while len(self.jobs) > but:
            steps, end, memory = self.jobs.popleft()
            self.disk.perform(steps)
            self.log.synced(end)
            if memory is not None:
                del self.memories[: next(i for i, m in enumerate(self.memories) if m is memory)]

    def die(self):
        """What is in flight gets as far as it gets: writes may overtake syncs."""
        for steps, _, _ in self.jobs:
            if len(steps) == 2:
                self.disk.perform(steps[:1])
            else:
                self.disk.perform(steps[: self.dice.randint(0, len(steps))])
                return

    def stop(self):
        """In good order, unless the machine falls meanwhile."""
        self.finish_jobs()
        steps = self.log.operations_to_stop()
        self.disk.perform(steps[: self.dice.choice((len(steps), self.dice.randrange(len(steps))))])

    def write(self, write):
        memory = self.now.after(write) if write.chunk is None or write.snapshot else None
        steps = self.log.operations_for(write)
        if memory is not None:
            self.memories.append(memory)
        self.jobs.append((steps, self.log.end, memory))

    def vote(self):
        term = self.now.hard_state.current_term + 1
        self.write(Write(seq=1, hard_state=HardState(term, NodeId(1))))

    def append(self):
        count = self.dice.choice((1, 1, 2, 5))
        entries = self.entries_from(self.now.last.index + 1, count)
        self.write(Write(seq=1, entries=entries))

    def replace_tail(self):
        safe = self.now.last_included.index
        index = self.dice.randint(safe + 1, max(safe, self.now.last.index) + 1)
        self.write(Write(seq=1, truncate_from=index, entries=self.entries_from(index, 1)))

    def take_snapshot(self):
        if not self.now.entries:
            return
        last = self.dice.choice(self.now.entries).id
        before = self.dice.choice([self.now.before_log, *(e.id for e in self.now.entries)])
        if self.now.snapshot is not None and last <= self.now.snapshot.last_included:
            return
        writer = self.log.snapshots.take(last)
        for _ in range(self.dice.randint(1, 3)):
            steps = writer.append(self.dice.randbytes(self.dice.choice((1, 700))))
            self.jobs.append((steps, self.log.end, None))
        mark = SnapshotMark(
            last_included=last,
            before_log=min(before, last, key=lambda i: i.index),
            configuration=MEMBERS,
            size_bytes=writer.size_bytes,
            checksum=writer.checksum,
        )
        self.write(Write(seq=1, snapshot=mark))

    def install_snapshot(self):
        """It takes the place of the whole log, which may be the longer one."""
        safe = self.now.last_included.index
        index = self.dice.randint(safe + 1, max(safe, self.now.last.index) + 3)
        last = EntryId(self.now.hard_state.current_term, index)
        first_half, second_half = content_of(last)[:CHUNK], self.dice.randbytes(5)
        mark = SnapshotMark(
            last_included=last,
            before_log=last,
            configuration=MEMBERS,
            size_bytes=CHUNK + 5,
            checksum=crc32(second_half, crc32(first_half)),
        )
        first, second = (
            SnapshotChunk(last_included=last, offset=0, data=first_half),
            SnapshotChunk(last_included=last, offset=CHUNK, data=second_half),
        )
        begin = self.now.before_log.index + 1
        self.write(Write(seq=1, chunk=first))
        self.write(Write(seq=2, chunk=second, truncate_from=begin, snapshot=mark))

    def receive_a_part(self):
        """The leader sends the beginning of a snapshot, each chunk when the last is durable."""
        last = EntryId(self.now.hard_state.current_term, self.now.last.index + 3)
        for offset in range(0, self.dice.choice((1, 2, 3)) * CHUNK, CHUNK):
            self.finish_jobs()
            data = content_of(last)[offset : offset + CHUNK]
            chunk = SnapshotChunk(last_included=last, offset=offset, data=data)
            self.write(Write(seq=1, chunk=chunk))

    def compact(self):
        self.finish_jobs()
        mark = self.now.snapshot
        if mark is not None:
            steps = self.log.operations_for_compaction(Compact(mark.before_log, mark.last_included))
            self.jobs.append((steps, self.log.end, None))

    def prepare(self):
        steps = self.log.operations_to_preallocate(self.dice.choice((200, 2000)), is_idle=True)
        if steps:
            self.jobs.append((steps, self.log.end, None))

    def join(self):
        steps = self.log.operations_for_cluster(ClusterId(self.dice.randint(1, 9)))
        self.memories.append(attrs.evolve(self.now, cluster_id=self.log.cluster_id))
        self.jobs.append((steps, self.log.end, self.now))

    def entries_from(self, index, count):
        term = self.now.hard_state.current_term
        return tuple(
            Entry(EntryId(term, i), Command(self.dice.randbytes(self.dice.choice((0, 30, 800)))))
            for i in range(index, index + count)
        )


def content_of(last_included):
    """What every leader's snapshot as of that entry is in these tests."""
    return Random(repr(last_included)).randbytes(3 * CHUNK)


ACTS: list[Callable[[Life], None]] = [
    Life.append,
    Life.vote,
    Life.replace_tail,
    Life.take_snapshot,
    Life.install_snapshot,
    Life.receive_a_part,
    Life.compact,
    Life.join,
    Life.prepare,
]
acts = st.lists(st.integers(0, len(ACTS) - 1), max_size=15)


def opened(recovered, segment_bytes):
    if recovered.head is None:
        return create_log(recovered, IDENTITY, segment_bytes=segment_bytes)
    return open_log(recovered, segment_bytes=segment_bytes)


def boot(disk, dice, allowed):
    """Start on what the disk holds, which must be one of the memories, and maybe fall again."""
    while True:
        outcome = disk.recover(dice.choice((1, 300, 1 << 20)) if dice.random() < 0.1 else 1 << 16)
        assert isinstance(outcome, Recovered), str(outcome)
        note(f"recovered up to {outcome.end}, dropped {outcome.dropped_tail}")
        memory = memory_of(outcome)
        assert memory in allowed
        check_snapshot(disk, memory.snapshot)
        check_part(outcome)
        start = opened(outcome, dice.choice((1, 600, 3000)))
        if dice.random() < 0.7:
            disk.perform(start.steps)
            start.log.synced(start.log.end)
            assert memory.entries == start.restored.entries
            return start, memory
        disk.perform(start.steps[: dice.randint(0, len(start.steps))])
        # What was only read, and not synced by a boot that ended, may be lost yet.
        allowed = allowed[: len(allowed) - allowed[::-1].index(memory)]
        if dice.random() < 0.7:
            disk.cut_power(dice)


def check_snapshot(disk, mark):
    if mark is None or not has_file(mark):
        return
    reader = SnapshotReader(mark)
    while (step := reader.step) is not None:
        assert reader.feed(disk.perform([step])[0]) is None


def check_part(recovered):
    part = recovered.part
    if part is not None:
        assert part.checksum == crc32(content_of(part.last_included)[: part.size_bytes])


@given(st.lists(acts, min_size=1, max_size=5), st.integers(0, 2**32))
def test_no_crash_loses_what_was_synced_or_resurrects_what_was_lost(lives, seed):
    dice = Random(seed)
    disk = Disk()
    memories = [Memory()]

    for life_acts in lives:
        start, memory = boot(disk, dice, memories)
        life = Life(disk, start, memory, dice)
        life.live(life_acts)
        dice.choice((life.die, life.stop))()
        memories = life.memories
        if dice.random() < 0.8:
            disk.cut_power(dice)

    boot(disk, dice, memories)


def read_back(disk, log, first, last_index):
    """The entries from `first` to `last_index`, read from the log's files."""
    entries = []
    while first.index + len(entries) <= last_index:
        order = ReadEntries(
            read=1, first=EntryId(first.term, first.index + len(entries)), last_index=last_index
        )
        step = log.step_for_entries(order)
        found = extract_entries(disk.perform([step])[0], step, order)
        assert not isinstance(found, Corrupt), str(found)
        entries += found
    return entries


@pytest.mark.parametrize("restarts", [False, True])
def test_entries_that_a_split_has_replaced_in_the_same_term_are_not_read_back(restarts):
    disk = Disk()
    log = started(disk)
    append(disk, log, 1, b"shared")
    append(disk, log, 2, b"of the old shard")
    entry = Entry(EntryId(1, 2), Command(b"of the new shard"))
    disk.perform(log.operations_for(Write(seq=1, truncate_from=2, entries=(entry,), cluster_id=9)))

    entries = read_back(disk, started(disk) if restarts else log, EntryId(1, 1), 2)

    assert [b"shared", b"of the new shard"] == [each.payload.data for each in entries]


@given(st.lists(acts, min_size=1, max_size=4), st.integers(0, 2**32))
def test_every_entry_is_read_back_from_where_it_was_written(lives, seed):
    dice = Random(seed)
    disk = Disk()
    memories = [Memory()]

    with mock.patch("leto.wal.entry_reader.INDEX_INTERVAL_BYTES", dice.choice((1, 500, 5_000))):
        for life_acts in lives:
            start, memory = boot(disk, dice, memories)
            life = Life(disk, start, memory, dice)
            life.live(life_acts)
            life.finish_jobs()
            memories = life.memories

            entries = life.now.entries
            for term in {entry.id.term for entry in entries}:
                run = [entry for entry in entries if entry.id.term == term]
                assert run == read_back(disk, life.log, run[0].id, run[-1].id.index)


def test_damage_is_found_when_an_entry_is_read_back():
    disk = Disk()
    log = started(disk)
    append(disk, log, 1, b"one")
    append(disk, log, 2, b"two")
    order = ReadEntries(read=1, first=EntryId(1, 2), last_index=2)
    step = log.step_for_entries(order)
    (data,) = disk.perform([step])

    damaged = extract_entries(data.replace(b"two", b"owt"), step, order)

    assert isinstance(damaged, Corrupt)
    assert "the log is damaged: the checksum of a frame does not match" in str(damaged)


def synced_log(disk, dice, life_acts, *, stops=False):
    """All the memories of a life whose every write was synced before the next."""
    start, memory = boot(disk, dice, [Memory()])
    life = Life(disk, start, memory, dice)
    life.in_flight_max = 0
    memories = [memory]
    for act in life_acts:
        life.live([act])
        memories.append(life.now)
    if stops:
        disk.perform(life.log.operations_to_stop())
    return memories


@pytest.mark.parametrize("stops", [False, True])
@given(life_acts=acts, seed=st.integers(0, 2**32), data=st.data())
def test_bit_that_rots_is_corruption_below_a_sync_mark_or_after_a_stop(
    stops, life_acts, seed, data
):
    disk = Disk()
    synced_log(disk, Random(seed), [*without_compaction(life_acts), 0, 0], stops=stops)
    segments = segments_of(disk)
    witness = Position(99, 0) if stops else max(one.furthest_synced for one in segments.values())
    vouched_for = {
        name: min(one.end, witness).offset
        for name, one in segments.items()
        if one.segment <= witness.segment
    }
    name = data.draw(st.sampled_from([name for name in vouched_for if vouched_for[name]]))
    offset = data.draw(st.integers(0, vouched_for[name] - 1))

    disk.files[name].content[offset] ^= 1 << data.draw(st.integers(0, 7))

    assert isinstance(disk.recover(), Corrupt)


def without_compaction(life_acts):
    return [act for act in life_acts if ACTS[act] != Life.compact]


def segments_of(disk):
    """A reader of each, which has read it; by name."""
    readers = {name: SegmentReader(segment_number(name) or 0) for name, _ in disk.listing()}
    frames = {name: readers[name].feed(bytes(disk.files[name].content)) for name in readers}
    return {name: readers[name] for name in readers if frames[name]}


@given(acts, st.integers(0, 2**32), st.data())
def test_last_file_may_end_anywhere(life_acts, seed, data):
    disk = Disk()
    memories = synced_log(disk, Random(seed), without_compaction(life_acts))
    last = max(segments_of(disk))
    content = disk.files[last].content
    frames = SegmentReader(segment_number(last)).feed(bytes(content))
    head_bytes = frames[1].offset if len(frames) > 1 else len(content)  # more of it is durable

    del content[data.draw(st.integers(head_bytes, len(content))) :]

    recovered = disk.recover()
    assert isinstance(recovered, Recovered)
    assert memory_of(recovered) in memories


# --- case by case -----------------------------------------------------------------------

HEAD = SegmentHead(identity=IDENTITY, incarnation=1)
MARK = SnapshotMark(
    last_included=EntryId(1, 5),
    before_log=EntryId(1, 5),
    configuration=MEMBERS,
    size_bytes=3,
    checksum=crc32(b"abc"),
)


def disk_with(files):
    disk = Disk()
    for name, content in files.items():
        disk.perform([WriteAt(name, 0, content)])
    return disk


def segment(*records, number=1):
    return b"".join(
        encode_frame(number, sequence, NOWHERE, record)
        for sequence, record in enumerate(records, start=1)
    )


def test_files_of_others_are_left_alone():
    disk = disk_with({"LOCK": b"4711", "notes.txt": b"", "wal-old.log": b"x"})

    assert disk.recover() == Recovered()


def test_log_that_was_torn_at_its_very_beginning_holds_no_node():
    content = segment(HEAD)[:-1]
    disk = disk_with({segment_name(1): content})

    assert disk.recover() == Recovered(
        next_segment_bytes=len(content),
        dropped_tail=f"{segment_name(1)} at offset 0: the file ends inside a frame",
    )


def started(disk):
    start = opened(disk.recover(), segment_bytes=800)
    disk.perform(start.steps)
    start.log.synced(start.log.end)
    return start.log


def append(disk, log, index, data):
    entry = Entry(EntryId(1, index), Command(data))
    disk.perform(log.operations_for(Write(seq=1, entries=(entry,))))


@pytest.mark.parametrize("done", range(5))
def test_a_long_entry_counts_when_all_its_pieces_are_written(done):
    disk = Disk()
    log = started(disk)
    append(disk, log, 1, b"short")
    long = Entry(EntryId(1, 2), Command(b"long" * 500_000))
    steps = log.operations_for(Write(seq=2, entries=(long,)))
    assert [WriteAt, WriteAt, WriteAt, SyncFile] == [type(step) for step in steps]

    disk.perform(steps[:done])
    disk.cut_power(Random(done))

    found = disk.recover(piece_bytes=300_000).entries
    assert Command(b"short") == found[0].payload
    assert ((long,) if done == len(steps) else ()) == found[1:]


def test_frame_of_a_segment_whose_head_was_torn_never_counts():
    disk = Disk()
    log = started(disk)
    append(disk, log, 1, b"full" * SECTOR)
    append(disk, log, 2, b"a" * SECTOR)
    append(disk, log, 3, b"a" * SECTOR)
    torn = disk.files[segment_name(2)].content
    torn[:SECTOR] = bytes(SECTOR)
    old = bytes(torn)
    del disk.files[segment_name(3)]

    append(disk, started(disk), 2, b"b" * SECTOR)  # it ends where the third one begins

    end = segments_of(disk)[segment_name(2)].end.offset
    torn[end:] = old[end:]  # so much of the last write was lost again
    assert [1, 2] == [entry.id.index for entry in disk.recover().entries]


@pytest.mark.parametrize("is_gone", [False, True])
def test_newest_segment_that_is_empty_or_gone_is_corruption(is_gone):
    disk = Disk()
    started(disk)
    append(disk, started(disk), 1, b"a")

    disk.files[segment_name(2)].content.clear()
    if is_gone:
        del disk.files[segment_name(2)]

    file = segment_name(3)
    reason = f"the log went on here before {file} was made, and cannot be read"
    assert Corrupt(segment_name(2), 0, reason) == disk.recover()


def test_file_that_does_not_begin_like_a_log_is_corruption():
    disk = disk_with({segment_name(1): Random(1).randbytes(1000)})

    assert Corrupt(segment_name(1), 0, "this is not a log") == disk.recover()


def test_log_comes_back_with_all_that_it_said():
    entry = Entry(EntryId(1, 6), Command(b"x"))
    content = segment(
        HEAD,
        ClusterJoined(ClusterId(7)),
        Write(seq=1, snapshot=MARK),
        Write(seq=2, hard_state=HardState(1), entries=(entry,)),
    )
    disk = disk_with({segment_name(1): content, SNAPSHOT_FILE: b"abc"})

    recovered = disk.recover(piece_bytes=7)

    end = Position(1, len(content))
    assert recovered == Recovered(
        head=SegmentHead(
            identity=IDENTITY,
            cluster_id=ClusterId(7),
            incarnation=1,
            hard_state=HardState(1),
            snapshot=MARK,
            last_index=6,
            previous=end,
        ),
        entries=(entry,),
        end=end,
        last_sequence=4,
        segments=(Segment(1, 6),),
        next_segment=2,
    )


def test_snapshot_files_that_no_mark_names_are_left_over():
    others = ("snapshot-4-1.snapshot", "snapshot-5-1.partial", "snapshot-6-1.received.partial")
    files = dict.fromkeys((*others, SNAPSHOT_FILE), b"abc")
    content = segment(HEAD, Write(seq=1, snapshot=MARK))
    disk = disk_with({segment_name(1): content, **files})

    recovered = disk.recover()

    assert isinstance(recovered, Recovered)
    assert others == recovered.leftovers


PART_FILE = "snapshot-9-1.received.partial"


def part_disk(*others, size_bytes=CHUNK + 7):
    files = dict.fromkeys((PART_FILE, *others), bytes(range(7)) + bytes(size_bytes - 7))
    content = segment(HEAD, Write(seq=1, snapshot=MARK))
    return disk_with({segment_name(1): content, SNAPSHOT_FILE: b"abc", **files})


def test_part_of_a_snapshot_is_found_but_for_the_last_chunk_which_may_be_torn():
    recovered = part_disk().recover(piece_bytes=3)

    assert isinstance(recovered, Recovered)
    assert recovered.leftovers == ()
    assert recovered.part == SnapshotPart(
        last_included=EntryId(1, 9), size_bytes=7, checksum=crc32(bytes(range(7)))
    )


def test_only_the_latest_part_that_the_named_snapshot_does_not_replace_stays():
    replaced, earlier = "snapshot-5-1.received.partial", "snapshot-8-1.received.partial"

    recovered = part_disk(replaced, earlier).recover()

    assert isinstance(recovered, Recovered)
    assert (replaced, earlier) == recovered.leftovers
    assert recovered.part is not None
    assert EntryId(1, 9) == recovered.part.last_included


def test_finished_snapshot_without_a_log_is_corruption():
    disk = disk_with({SNAPSHOT_FILE: b"abc", PART_FILE: bytes(999)})

    reason = "there is a snapshot, but no log that names it"
    assert Corrupt(SNAPSHOT_FILE, 0, reason) == disk.recover()


def test_named_snapshot_that_is_not_there_is_corruption():
    disk = disk_with({segment_name(1): segment(HEAD, Write(seq=1, snapshot=MARK))})

    reason = "the log names this snapshot, but there is no such file"
    assert Corrupt(SNAPSHOT_FILE, 0, reason) == disk.recover()


def test_named_snapshot_of_another_size_is_corruption():
    content = segment(HEAD, Write(seq=1, snapshot=MARK))
    disk = disk_with({segment_name(1): content, SNAPSHOT_FILE: b"ab"})

    assert Corrupt(SNAPSHOT_FILE, 2, "it has 2 bytes where the log says 3") == disk.recover()


@pytest.mark.parametrize("records", [(HEAD, HEAD), (ClusterJoined(ClusterId(7)),)])
def test_head_where_none_belongs_is_corruption(records):
    disk = disk_with({segment_name(1): segment(*records)})
    offset = sum(len(segment(record)) for record in records[:-1])

    reason = "a segment has one head, and begins with it"
    assert Corrupt(segment_name(1), offset, reason) == disk.recover()


def test_log_that_lacks_entries_is_corruption():
    head = attrs.evolve(HEAD, last_index=6, previous=Position(1, 99))
    disk = disk_with({segment_name(2): segment(head, number=2)})

    reason = "the entries from 1 to 6 are missing"
    assert Corrupt(segment_name(2), 0, reason) == disk.recover()


def test_log_of_a_newer_leto_is_refused_with_another_remedy():
    disk = disk_with({segment_name(1): segment(attrs.evolve(HEAD, format=4))})

    reason = "a frame cannot be read: this is a log of format 4, this Leto reads 3"
    assert Corrupt(segment_name(1), 0, reason, UPGRADE_REMEDY) == disk.recover()


def test_a_segment_on_its_way_to_become_the_next_one_is_no_log():
    disk = disk_with({SPARE_NAME: segment(HEAD)})
    log = started(disk)
    append(disk, log, 1, b"kept")
    disk.perform([WriteAt(SPARE_NAME, 0, segment(HEAD))])

    recovered = disk.recover()

    assert [1] == [entry.id.index for entry in recovered.entries]
    assert (SPARE_NAME,) == recovered.leftovers
