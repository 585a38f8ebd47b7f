"""A reader of a log file tells damage from a torn end, and finds all intact batches."""

import pytest

from leto.archive.log_files import Batch, LogEnd, encode_batch, encode_file_header, scan_log_file
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from tests.support.stored_logs import command

BATCHES = [
    Batch((command(5, 1), command(6, 2)), 0),
    Batch((command(7, 2),), -3_600_000),
    Batch((command(8, 2),), 0),
]
HEADER = encode_file_header(3)
CONTENT = HEADER + b"".join(map(encode_batch, BATCHES))
ENDS = [len(HEADER) + len(b"".join(map(encode_batch, BATCHES[:count]))) for count in range(4)]


def decoded(log_file):
    return [batch.decode() for batch in log_file.batches]


def flip_bit(content, offset, bit):
    return content[:offset] + bytes([content[offset] ^ 1 << bit]) + content[offset + 1 :]


def test_batches_are_read_back():
    log_file = scan_log_file(CONTENT)

    assert BATCHES == decoded(log_file)
    assert LogEnd(run_first_index=3, last_index=8) == log_file.intact_end
    assert () == log_file.damaged_offsets


@pytest.mark.parametrize("zero_count", [0, 3, 500])
def test_an_interrupted_write_is_not_damage(zero_count):
    for offset in range(len(CONTENT)):
        log_file = scan_log_file(CONTENT[:offset] + bytes(zero_count))

        assert BATCHES[: sum(end <= offset for end in ENDS[1:])] == decoded(log_file)
        assert ((), False) == (log_file.damaged_offsets, log_file.is_end_damaged), offset


@pytest.mark.parametrize("bit", range(8))
def test_every_flipped_bit_is_damage_and_costs_only_its_batch(bit):
    for offset in range(len(HEADER), len(CONTENT)):
        hit = sum(end <= offset for end in ENDS[1:])

        log_file = scan_log_file(flip_bit(CONTENT, offset, bit))

        assert BATCHES[:hit] + BATCHES[hit + 1 :] == decoded(log_file)
        assert ((ENDS[hit],), hit == 2) == (log_file.damaged_offsets, log_file.is_end_damaged)
        assert [None, LogEnd(3, 6), LogEnd(3, 7)][hit] == log_file.intact_end


def test_a_damaged_file_header_costs_no_batch():
    log_file = scan_log_file(flip_bit(CONTENT, 2, 0))

    assert (BATCHES, (0,)) == (decoded(log_file), log_file.damaged_offsets)


def test_a_lost_sector_before_intact_batches_is_damage():
    log_file = scan_log_file(CONTENT[: ENDS[1]] + bytes(ENDS[2] - ENDS[1]) + CONTENT[ENDS[2] :])

    assert ([BATCHES[0], BATCHES[2]], (ENDS[1],)) == (decoded(log_file), log_file.damaged_offsets)


@pytest.mark.parametrize("sector", range(3))
def test_a_last_batch_with_an_unwritten_sector_is_not_damage(sector):
    content = bytearray(
        CONTENT + encode_batch(Batch((Entry(EntryId(2, 9), Command(b"x" * 2000)),), 0))
    )
    start, end = max(len(CONTENT), 512 * sector), 512 * (sector + 1)
    content[start:end] = bytes(end - start)

    log_file = scan_log_file(bytes(content))

    assert (BATCHES, ()) == (decoded(log_file), log_file.damaged_offsets)


def test_a_value_that_looks_like_a_batch_does_not_replace_a_torn_one():
    value = encode_batch(Batch((command(9, 2, "FLUSHALL"),), 0)) + b"and more"
    torn = encode_batch(Batch((Entry(EntryId(2, 9), Command(value)),), 0))[:-3]

    log_file = scan_log_file(CONTENT + torn)

    assert (BATCHES, ()) == (decoded(log_file), log_file.damaged_offsets)
