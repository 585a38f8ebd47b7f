"""Logs and snapshots as a node leaves them, built from a list of writes."""

from zlib import crc32

from leto.raft.actions import Write
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, Entry, HardState, SnapshotMark
from leto.raft.types import EntryId
from leto.resp import encode_request
from leto.server.log.entries import encode_entry
from leto.wal import Owner, Recovered, WriteAt, create_log, snapshot_name

NAMES = {1: "a", 2: "b", 3: "c"}
THREE = Configuration(
    tuple(Member(node_id=n, name=name, address=f"{name}:1") for n, name in NAMES.items())
)
NEW_SEGMENT = object()


def command(index, term, text=None, stamp_ms=0):
    """An entry with one request; by default, one that names the entry."""
    request = (text or f"SET {index} {term}").encode().split()
    data = encode_entry(stamp_ms, [encode_request(tuple(request))]).joined()
    return Entry(EntryId(term, index), Command(data))


def append(*entries, replaces=False, **fields):
    return Write(
        seq=1,
        hard_state=HardState(entries[-1].id.term),
        truncate_from=entries[0].id.index if replaces else None,
        entries=entries,
        **fields,
    )


def mark_of(entry_id, content):
    return SnapshotMark(
        last_included=entry_id,
        before_log=entry_id,
        configuration=THREE,
        size_bytes=len(content),
        checksum=crc32(content),
    )


def log_files(node_id, writes, *, cluster_id=7, snapshot=None):
    """The files of a node of `THREE`, by name. `snapshot` is an entry id and the content."""
    founding = SnapshotMark(configuration=THREE) if snapshot is None else mark_of(*snapshot)
    opened = create_log(
        Recovered(), Owner(node_id, NAMES[node_id]), cluster_id=cluster_id, founding=founding
    )
    log, steps = opened.log, list(opened.steps)
    for write in writes:
        log.synced(log.end)
        is_roll = write is NEW_SEGMENT
        steps += log.begin_segment(log.end.segment + 1) if is_roll else log.operations_for(write)
    files = {} if snapshot is None else {snapshot_name(snapshot[0]): snapshot[1]}
    for step in steps:
        if isinstance(step, WriteAt):
            files[step.file] = files.get(step.file, b"")[: step.offset] + step.data
    return files


def store(directory, files):
    directory.mkdir(parents=True)
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory


def flip(content, offset):
    return content[:offset] + bytes([content[offset] ^ 1 << offset % 8]) + content[offset + 1 :]


def damage(files, *entries):
    """The files with one bit flipped in each of these entries."""
    files = dict(files)
    for entry in entries:
        (name,) = [name for name, content in files.items() if entry.payload.data in content]
        files[name] = flip(files[name], files[name].index(entry.payload.data))
    return files
