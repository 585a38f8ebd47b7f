"""Cutting a stream into frames."""

from itertools import pairwise
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.wire.frames import Frame, FrameReader, encode_frame

frames = st.builds(Frame, st.integers(0, 65535), st.binary(max_size=300))


def stream_of(several):
    return b"".join(encode_frame(frame.type, [frame.body]) for frame in several)


@given(st.lists(frames, max_size=6), st.data())
def test_frames_come_out_however_the_stream_is_cut(several, data):
    stream = stream_of(several)
    cuts = data.draw(st.lists(st.integers(0, len(stream)), max_size=8).map(sorted))
    reader = FrameReader()

    found = [
        frame
        for start, end in pairwise([0, *cuts, len(stream)])
        for frame in reader.feed(stream[start:end])
    ]

    assert several == found
    assert reader.error is None


def test_frames_before_a_bad_one_are_delivered():
    stream = bytearray(stream_of([Frame(1, b"one"), Frame(2, b"two")]))
    stream[-1] ^= 1
    reader = FrameReader()

    found = reader.feed(bytes(stream))

    assert [Frame(1, b"one")] == found
    assert reader.error == "the checksum of a frame of type 2 does not match"


def test_nothing_is_delivered_after_an_error():
    reader = FrameReader()
    reader.feed(bytes(12))

    found = reader.feed(stream_of([Frame(1, b"")]))

    assert [] == found
    assert reader.error == "this is not a Leto frame: it begins with 0x0000"


LONG = bytes(range(250)) * 8_000  # 2 MB
LONG_BODY = b"head" + len(LONG).to_bytes(4) + LONG + b"tail"
LONG_STREAM = encode_frame(5, [LONG_BODY]).joined()
LONG_AT = {5: 8}


@pytest.mark.extended
@pytest.mark.parametrize("piece_bytes", [300_000, 999_999, len(LONG_STREAM) - 2, 5])
def test_a_long_string_comes_apart_from_its_frame_however_that_is_cut(piece_bytes):
    data = (LONG_STREAM + stream_of([Frame(1, b"next")])) * 2
    reader, found = FrameReader(long_at=LONG_AT), []

    for at in range(0, len(data), piece_bytes):
        found += reader.feed(data[at : at + piece_bytes])

    longs = [frame.long for frame in found[::2]]
    assert [(LONG, crc32(LONG))] * 2 == [(long.data, long.checksum) for long in longs]
    frames = [(frame.type, frame.body, frame.long_at) for frame in found]
    assert [(5, LONG_BODY[:8] + b"tail", 8), (1, b"next", 0)] * 2 == frames


@pytest.mark.parametrize("at", [9, 14, 20, 1_000_000, len(LONG_STREAM) - 1])
def test_no_damage_to_a_long_frame_goes_unnoticed(at):
    stream = bytearray(LONG_STREAM)
    stream[at] ^= 1
    reader = FrameReader(long_at=LONG_AT)

    found = [
        frame for start in (0, 500_000) for frame in reader.feed(bytes(stream[start:][:500_000]))
    ]
    found += reader.feed(bytes(stream[1_000_000:]) + bytes(1_000_000))

    assert [] == found
    assert reader.error is not None


@pytest.mark.parametrize("announced", [0, 7, 1 << 31])
def test_a_long_frame_without_a_long_string_is_delivered_whole(announced):
    body = b"head" + announced.to_bytes(4) + LONG
    stream = encode_frame(5, [body]).joined()
    reader = FrameReader(long_at=LONG_AT)

    assert [] == reader.feed(stream[:1_500_000])
    assert [Frame(5, body)] == reader.feed(stream[1_500_000:])


def test_large_frame_is_refused_at_its_header():
    reader = FrameReader(body_bytes_max=10)

    found = reader.feed(encode_frame(1, [bytes(11)])[:12])

    assert [] == found
    assert reader.error == "a frame of 11 bytes exceeds the limit of 10"


@pytest.mark.parametrize("bit", range(8 * (12 + 3)))
def test_no_flipped_bit_goes_unnoticed(bit):
    stream = bytearray(encode_frame(3, [b"abc"]))
    stream[bit // 8] ^= 1 << bit % 8
    reader = FrameReader(body_bytes_max=100)

    found = reader.feed(bytes(stream) + bytes(100))

    assert [] == found
    assert reader.error is not None


@given(st.lists(st.binary(max_size=50)))
def test_hostile_bytes_never_raise(pieces):
    reader = FrameReader()

    found = [frame for piece in pieces for frame in reader.feed(piece)]

    assert [] == found
