"""Long strings are the same bytes, however they are put together."""

from zlib import crc32

import pytest

from leto.ropes import LONG_BYTES, FixedSizeBuffer, Rope, join_short
from leto.steps import run_steps

LONG = bytes(range(250)) * 20_000  # 5 MB
SHORT = b"short"


@pytest.mark.parametrize("piece_bytes", [1, 3, 8, 100])
def test_a_string_grows_out_of_pieces_of_any_length(piece_bytes):
    string = bytes(range(100))
    growing = FixedSizeBuffer(len(string))

    for at in range(0, len(string), piece_bytes):
        assert at == growing.received_bytes
        assert b"" == growing.consume(string[at : at + piece_bytes])

    assert b"behind" == growing.consume(b"behind")
    assert string == growing.getvalue()


def test_what_was_put_together_is_not_copied_again():
    growing = FixedSizeBuffer(len(LONG))
    growing.add(LONG)

    assert growing.getvalue() is growing.getvalue()


def test_a_rope_is_joined_in_many_steps_to_the_same_string():
    rope = Rope([SHORT, LONG, SHORT])

    steps = sum(1 for _ in rope.join_in_steps())

    assert steps >= len(LONG) // (1 << 20)
    summed = run_steps(rope.join_in_steps())
    assert SHORT + LONG + SHORT == summed.data == rope.joined()
    assert crc32(summed.data) == summed.checksum
    assert len(rope) == len(rope.joined())


@pytest.mark.parametrize(
    "bodies,joined",
    [
        ([], [b""]),
        ([SHORT], [SHORT]),
        ([SHORT, b"", SHORT], [SHORT * 2]),
        ([SHORT, SHORT, LONG, SHORT, LONG, LONG], [SHORT * 2, LONG, SHORT, LONG, LONG]),
        ([Rope([SHORT, LONG]), SHORT, SHORT], [SHORT, LONG, SHORT * 2]),
        ([LONG[:LONG_BYTES], LONG[:LONG_BYTES]], [LONG[:LONG_BYTES] * 2]),
    ],
)
def test_only_what_is_short_is_joined(bodies, joined):
    found = join_short(bodies)

    assert joined == found
    assert all(any(part is body for body in Rope(bodies).parts) for part in found if part is LONG)
