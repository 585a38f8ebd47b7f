"""Damage to data that is already durable: bit rot, misdirected writes, and lost files.

Some damage has valid checksums: a frame in the wrong place, or a record that does not fit the log.
"""

from collections.abc import Sequence
from itertools import pairwise
from random import Random

import attrs

from leto.raft.actions import Write
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Entry, HardState, Noop, SnapshotMark
from leto.raft.types import EntryId
from leto.ropes import Rope
from leto.server.world import FileFound
from leto.wal import (
    LOG_READ_BYTES,
    Corrupt,
    Delete,
    Record,
    Recovered,
    Recovery,
    SegmentReader,
    Truncate,
    WriteAt,
    segment_name,
    segment_number,
)
from leto.wal.frames import END_MARKER, encode_frame
from leto.wal.records import FORMAT
from leto.wal.snapshots import is_finished_snapshot, is_snapshot_file
from leto_sim.systems.servers.disk import SimulatedDirectory


@attrs.frozen
class Damage:
    """The bytes of a file, up to `end`, that no longer hold what was written."""

    file: str
    end: int
    description: str
    is_one_bit: bool = False
    is_unlisted: bool = False  # it has happened after the directory was listed


def recover_log(
    directory: SimulatedDirectory,
    listing: Sequence[FileFound] = (),
    *,
    chunk_bytes: int = LOG_READ_BYTES,
    read_bytes: int = LOG_READ_BYTES,
) -> Recovered | Corrupt:
    """Read the log in a directory, which stays unchanged. `listing` replaces its current one."""
    recovery = Recovery(
        ((file.name, file.size_bytes) for file in listing or directory.listing()),
        chunk_bytes=chunk_bytes,
        piece_bytes=read_bytes,
    )
    while recovery.step is not None:
        recovery.feed(directory.perform(recovery.step) or b"")
    assert recovery.outcome is not None, "nothing is left to read"
    return recovery.outcome


def damage_a_file(directory: SimulatedDirectory, rng: Random) -> Damage | None:
    """Damage one random file. Return None if all files are empty.

    Snapshots and the last two files, which are the newest, are chosen more often. A `stray` block
    is a misdirected write: a copy of a block from elsewhere.
    """
    names = [file.name for file in directory.listing() if file.size_bytes]
    if not names:
        return None
    name = rng.choice(rng.choice((names, names[-2:], [*filter(is_snapshot_file, names)])) or names)
    content, block_bytes = directory.read(name), rng.choice((16, 64, 512))
    offset = rng.randrange(max(1, len(content.rstrip(b"\0"))))
    start = offset - offset % block_bytes
    size_bytes = min(block_bytes, len(content) - start)
    match rng.choice(("flip", "flip", "flip", "zeros", "stray", "truncate", "truncate", "delete")):
        case "flip":
            directory.perform(WriteAt(name, offset, flip_bit(content[offset : offset + 1], rng)))
            return Damage(
                name, offset + 1, f"a bit flips in {name} at offset {offset}", is_one_bit=True
            )
        case "zeros":
            directory.perform(WriteAt(name, start, bytes(size_bytes)))
            return Damage(
                name,
                start + size_bytes,
                f"{name} has {size_bytes} zero bytes written at offset {start}",
            )
        case "stray":
            source = directory.read(rng.choice(names))
            source_start = rng.randrange(0, len(source), block_bytes)
            directory.perform(WriteAt(name, start, source[source_start:][:size_bytes]))
            return Damage(
                name,
                start + size_bytes,
                f"{name} is overwritten with a stray block at offset {start}",
            )
        case "truncate":
            directory.perform(Truncate(name, size := rng.choice((0, offset))))
            description = f"{name} is truncated to {size} bytes"
            return Damage(name, len(content), description, is_unlisted=bool(rng.randrange(2)))
        case _:
            directory.perform(Delete(name))
            return Damage(name, len(content), f"{name} is deleted")


def delete_all_segments(directory: SimulatedDirectory, _rng: Random) -> Damage | None:
    """Delete the whole log, as an operator who frees space might, if a snapshot shows the loss."""
    names = [file.name for file in directory.listing()]
    segments = [name for name in names if segment_number(name) is not None]
    if not segments or not any(map(is_finished_snapshot, names)):
        return None
    for name in segments:
        directory.perform(Delete(name))
    return Damage(segments[-1], 0, "all segments are deleted")


def misdirect_frame(directory: SimulatedDirectory, rng: Random) -> Damage | None:
    """Write a frame again, in the place of another frame of its segment or after the last one."""
    segments = [
        segment
        for file in directory.listing()
        if file.size_bytes and (segment := segment_number(file.name)) is not None
    ]
    if not segments:
        return None
    reader = SegmentReader(rng.choice(segments))
    content = directory.read(name := segment_name(reader.segment))
    offsets = [*[frame.offset for frame in reader.feed(content)], reader.end.offset]
    if not offsets[1:]:
        return None
    (start, end), target = rng.choice([*pairwise(offsets)]), rng.choice(offsets)
    directory.perform(WriteAt(name, target, content[start:end]))
    description = f"the frame at offset {start} of {name} is also written at offset {target}"
    return Damage(name, target + end - start, description)


def append_wrong_record(directory: SimulatedDirectory, log: Recovered, rng: Random) -> Damage:
    """Continue an intact log with a record that must not be loaded, although its frame is valid.

    Faulty memory can produce such a record, and a newer release writes another format.
    """
    assert log.head is not None, "the directory has a log"
    other_term = HardState(log.head.hard_state.current_term + 1)
    wrong_heads = (
        attrs.evolve(log.head, format=FORMAT + 1, hard_state=other_term),
        attrs.evolve(log.head, format=FORMAT, hard_state=other_term),
    )
    records: Sequence[Record] = (*wrong_heads, *_impossible_writes(log))
    record = rng.choice(records)
    segment, offset = (
        (log.end.segment, log.end.offset) if isinstance(record, Write) else (log.end.segment + 1, 0)
    )
    frame = encode_frame(segment, log.last_sequence + 1, log.end, record, END_MARKER)
    data = frame.joined() if isinstance(frame, Rope) else frame
    directory.perform(WriteAt(name := segment_name(segment), offset, data))
    return Damage(name, offset + len(frame), f"{name} gets {record} at offset {offset}")


def _impossible_writes(log: Recovered) -> Sequence[Write]:
    """Return writes that would leave a gap in the log, or that contradict its entries."""
    assert log.head is not None, "the directory has a log"
    snapshot = log.head.snapshot or SnapshotMark(configuration=EMPTY_CONFIGURATION)
    term, start = log.head.hard_state.current_term + 1, snapshot.before_log
    beyond = EntryId(term, log.head.last_index + 2)
    marks = [attrs.evolve(snapshot, last_included=beyond)]
    if log.entries:
        marks.append(attrs.evolve(snapshot, last_included=beyond, before_log=beyond))
        marks.append(attrs.evolve(snapshot, last_included=EntryId(term, log.head.last_index)))
    if start.index:
        marks.append(attrs.evolve(snapshot, before_log=EntryId(start.term, start.index - 1)))
    return (
        Write(seq=0, entries=(Entry(beyond, Noop()),)),
        Write(seq=0, truncate_from=beyond.index, hard_state=HardState(term)),
        *(Write(seq=0, snapshot=mark) for mark in marks),
    )


def flip_bit(data: bytes, rng: Random) -> bytes:
    """Return a copy of non-empty `data` with one bit inverted."""
    flipped = bytearray(data)
    flipped[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    return bytes(flipped)
