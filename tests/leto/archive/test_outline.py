"""An outline finds what a look at every entry would find, although it skips most of them."""

import random
from itertools import pairwise

import pytest

from leto.archive.histories import LogCopy, Medium, have_diverged
from leto.archive.log_files import Batch, encode_batch, encode_file_header, scan_log_file
from leto.archive.outline import OutlineBuilder
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry, Noop
from leto.raft.types import EntryId
from tests.support.stored_logs import command


def outline_of(batches, moment_ms=None):
    builder = OutlineBuilder(moment_ms)
    content = encode_file_header(1) + b"".join(map(encode_batch, batches))
    builder.add_file(scan_log_file(content).batches)
    return builder.finish()


@pytest.mark.parametrize("seed", range(20))
def test_every_crossing_and_forced_configuration_is_found(seed):
    rng, term, correction_ms = random.Random(seed), 1, 0
    batches, forced_ids, times = [], [], [(0, 0)]
    for index in range(1, 600):
        stamp_ms, chance = 1_000_000 + 100 * index, rng.random()
        if chance < 0.005:
            term += 1
            entry = Entry(EntryId(term, index), Configuration(is_forced=True))
            forced_ids.append(entry.id)
        elif chance < 0.012:
            times.append((index, stamp_ms + correction_ms))
            correction_ms += rng.choice([-15_000, 15_000])
            entry = command(index, term, f"DATABASE 0 CLOCK {correction_ms}", stamp_ms)
            times.append((index + 1, stamp_ms + correction_ms))
        else:
            entry, last_write = command(index, term, "INCR n", stamp_ms), index
            times.append((index, stamp_ms + correction_ms))
        batches.append(Batch((entry,), correction_ms))
    _, moment_ms = rng.choice(times[1:])

    outline = outline_of(batches, moment_ms)

    expected = [index for (_, old), (index, new) in pairwise(times) if old < moment_ms <= new]
    assert expected == [each.index for each in outline.crossings if each.index]
    assert (tuple(forced_ids), (range(1, 600),)) == (outline.forced_ids, outline.runs)
    assert last_write == outline.last_write.entry_index


def copy_of(text):
    """Parse entries as `term:second`, or only a term for a no-op. Those after | are uncommitted."""
    entries = []
    for index, word in enumerate(text.replace("|", "").split(), 1):
        term, _, second = word.partition(":")
        entries.append(
            command(index, int(term), "INCR n", 1000 * int(second))
            if second
            else Entry(EntryId(int(term), index), Noop())
        )
    return LogCopy(
        medium=Medium.DIRECTORY,
        location=text,
        cluster_id=1,
        outline=outline_of([Batch(tuple(entries), 0)]),
        committed_index=len(text.partition("|")[0].split()),
    )


@pytest.mark.parametrize(
    "first, second, expected",
    [
        ("1:1 1:2", "1:1 1:2 2 2:3", False),
        ("1:1 | 1:2 1:4 1:5", "1:1 2 2:3", False),  # a deposed leader
        ("1:1 | 1:99", "1:1 | 2", False),
        ("1:1 1:2", "1:1 2 2:3", True),
        ("1:1 | 2 2:2", "1:1 | 2 2:3", True),  # two leaders in one term
        ("1:1 | 2 2:99", "1:1 | 3 3:3", True),  # too late for a deposed leader
    ],
)
def test_only_what_raft_cannot_produce_counts_as_a_branch(first, second, expected):
    assert expected == have_diverged(copy_of(first), copy_of(second))


def test_a_write_before_many_internal_entries_is_not_overlooked():
    internal = [command(index, 1, "DATABASE 0 CLOCK 0", 1_000 + index) for index in range(2, 200)]

    outline = outline_of([Batch((command(1, 1, "INCR n", 1_000), *internal), 0)])

    assert 1 <= outline.last_write.entry_index < 199
    assert len(outline.samples) < 100
