"""A reader of a log file returns exactly the batches before the first bad byte."""

from leto.archive.log_files import (
    Batch,
    LogEnd,
    decode_batches,
    encode_batch,
    encode_file_header,
    find_log_end,
)
from tests.support.stored_logs import command, flip

BATCHES = [Batch((command(5, 1), command(6, 2)), 0), Batch((command(7, 2),), -3_600_000)]
FIRST = encode_file_header(3) + encode_batch(BATCHES[0])
CONTENT = FIRST + encode_batch(BATCHES[1])


def test_batches_are_read_back_from_any_index():
    assert BATCHES == list(decode_batches(CONTENT)) == list(decode_batches(CONTENT, 5))
    assert BATCHES[1:] == list(decode_batches(CONTENT, 6))
    assert LogEnd(run_first_index=3, last_index=7) == find_log_end(CONTENT)


def test_a_torn_or_damaged_batch_ends_the_file():
    for offset in range(len(encode_file_header(3)), len(CONTENT)):
        expected = BATCHES[: offset >= len(FIRST)]
        for content in (CONTENT[:offset], flip(CONTENT, offset), CONTENT[:offset] + bytes(500)):
            assert expected == list(decode_batches(content))
            assert (LogEnd(3, 6) if expected else None) == find_log_end(content)
