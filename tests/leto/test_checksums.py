"""What is summed up in parts has the checksum of the whole."""

from zlib import crc32

from hypothesis import given
from hypothesis import strategies as st

from leto.checksums import Checksummed, crc32_of_parts, raw_parts


@given(st.lists(st.tuples(st.binary(max_size=100), st.booleans())), st.binary())
def test_parts_that_are_summed_up_already_change_nothing(drawn, before):
    parts = [Checksummed(data, crc32(data)) if is_summed else data for data, is_summed in drawn]
    whole = b"".join(data for data, _ in drawn)

    assert crc32(before + whole) == crc32_of_parts(parts, crc32(before))
    assert whole == b"".join(raw_parts(parts))


def test_a_string_may_be_as_long_as_any():
    data = bytes(range(256)) * 40_000

    assert crc32(b"a" + data) == crc32_of_parts([b"a", Checksummed(data, crc32(data))])
