"""Damaged logs are combined into the committed log, or the gap is named."""

import itertools

import attrs
import pytest

from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.salvage.merge import Gap, find_missing_voters, merge_logs
from leto.salvage.scan import CannotSalvage, LogScan
from leto.wal import Position, segment_name, segment_number
from leto.wal.frames import encode_frame
from tests.support.stored_logs import (
    NEW_SEGMENT,
    THREE,
    append,
    command,
    damage,
    flip,
    log_files,
    mark_of,
)

E1, E2, E3, E4, E5 = COMMITTED = tuple(
    command(index, term) for index, term in enumerate((1, 1, 2, 4, 4), 1)
)
STALE_3, STALE_4, STALE_3_LATER = command(3, 1), command(4, 1), command(3, 3)
# Each node had other entries that were never committed, and has other frame boundaries.
WRITES = {
    1: [append(E1, E2), append(STALE_3, STALE_4), append(E3, replaces=True), append(E4, E5)],
    2: [append(E1), append(E2, STALE_3), append(E3, replaces=True), NEW_SEGMENT, append(E4, E5)],
    3: [append(E1, E2), append(STALE_3_LATER), append(E3, E4, replaces=True), append(E5)],
}
LOGS = {node: log_files(node, writes) for node, writes in WRITES.items()}


def scan(files):
    result = LogScan()
    for name in sorted(files):
        if segment_number(name) is not None:
            result.add_segment(segment_number(name), files[name])
    result.finish()
    return result


def merge(*scans, snapshots=()):
    without_file = [mark for each in scans for mark in each.snapshots if not mark.size_bytes]
    return merge_logs(scans, [*without_file, *snapshots])


def distinct_scans_with_a_flipped_byte(files):
    scans = []
    for name, content in files.items():
        for offset in range(len(content)):
            result = scan(files | {name: flip(content, offset)})
            if result not in scans:
                scans.append(result)
    return scans


@pytest.mark.extended
def test_with_each_byte_of_three_logs_flipped_the_result_is_right_or_names_a_gap():
    repaired_count = gap_count = 0
    for scans in itertools.product(*map(distinct_scans_with_a_flipped_byte, LOGS.values())):
        if not all(any(entry.id in each.entries for each in scans) for entry in COMMITTED):
            continue
        merged = merge(*scans)

        if merged.gap is None:
            assert COMMITTED == merged.entries
            assert [] == find_missing_voters(merged, scans)
            repaired_count += 1
        else:
            gap_count += 1

    assert repaired_count > 10 * gap_count > 0


@pytest.mark.extended
def test_one_damaged_log_among_intact_ones_is_always_repaired():
    for node, files in LOGS.items():
        others = [scan(LOGS[other]) for other in LOGS if other != node]
        for damaged in distinct_scans_with_a_flipped_byte(files):
            merged = merge(damaged, *others)

            assert (COMMITTED, None) == (merged.entries, merged.gap)


def test_entries_around_a_damaged_frame_are_not_joined_by_their_indexes():
    merged = merge(scan(damage(LOGS[2], E3)))  # 3@1, a damaged frame, 4@4

    assert Gap(index=3, last_index=5) == merged.gap
    assert E4 not in merged.entries


def test_an_entry_that_is_damaged_everywhere_ends_the_log_before_it():
    writes = [append(entry) for entry in COMMITTED]

    merged = merge(*[scan(damage(log_files(node, writes), E4)) for node in LOGS])

    assert ((E1, E2, E3), Gap(index=4, last_index=5)) == (merged.entries, merged.gap)


def test_the_log_starts_at_the_latest_snapshot_that_is_intact():
    older, newer = (E2.id, b"older"), (E4.id, b"newer")
    scans = [
        scan(log_files(1, [append(E3, E4)], snapshot=older)),
        scan(log_files(2, [append(E5)], snapshot=newer)),
    ]

    assert (E5,) == merge(*scans, snapshots=[mark_of(*older), mark_of(*newer)]).entries
    assert (E3, E4, E5) == merge(*scans, snapshots=[mark_of(*older)]).entries
    assert merge(*scans).gap is not None


def test_a_damaged_snapshot_behind_all_entries_is_a_gap():
    scans = [scan(log_files(1, [append(E1, E2)])), scan(log_files(2, [], snapshot=(E4.id, b"x")))]

    assert Gap(index=4, last_index=4) == merge(*scans).gap


def test_a_tail_that_the_node_has_dropped_stays_dropped():
    files = log_files(1, [append(E1), NEW_SEGMENT])
    tail = encode_frame(1, 1 << 33, Position(1, 0), append(command(2, 9)))
    files[segment_name(1)] += tail

    assert (E1,) == merge(scan(files)).entries


def test_a_frame_inside_a_value_is_not_taken_for_a_frame_of_the_log():
    inner_frame = encode_frame(1, 1 << 33, Position(1, 0), append(command(2, 9)))
    holder = Entry(E2.id, Command(b"value" + inner_frame))

    result = scan(damage(log_files(1, [append(E1), append(holder), append(E3)]), holder))

    assert [E1.id, E3.id] == list(result.entries)


def test_logs_of_different_clusters_are_refused():
    with pytest.raises(CannotSalvage, match="different clusters"):
        merge(scan(LOGS[1]), scan(log_files(2, WRITES[2], cluster_id=8)))


def test_a_voter_without_a_log_is_named():
    scans = [scan(LOGS[1]), scan(LOGS[3])]

    assert ["b"] == [member.name for member in find_missing_voters(merge(*scans), scans)]


def test_a_split_is_refused_while_it_runs_and_afterwards_the_old_shard_is_left_out():
    leaving = Member(node_id=4, name="d", address="d:1", role=MemberRole.SPLITTING)
    splitting = Entry(E2.id, attrs.evolve(THREE, members=(*THREE.members, leaving)))
    before = [append(E1, splitting, command(3, 1)), append(command(4, 1), command(5, 2))]
    new_shard = Entry(EntryId(1, 4), Configuration(THREE.members))

    with pytest.raises(CannotSalvage, match="being split"):
        merge(scan(log_files(1, before)))
    after = scan(log_files(1, [*before, append(new_shard, replaces=True, cluster_id=8)]))
    assert new_shard == merge(after).entries[-1]


def test_logs_without_any_intact_snapshot_cannot_be_salvaged():
    with pytest.raises(CannotSalvage, match="no directory has an intact snapshot"):
        merge_logs([scan(LOGS[1])], [])
