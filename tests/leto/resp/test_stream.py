import pytest

from leto.resp import ReplySplitter, RequestParser, encode_requests
from leto.resp.stream import StreamParser


class ChunkedReply(StreamParser):
    """Takes as many bytes as it is told."""

    def take(self, count):
        return self._read_bytes(count) if self._join_fed_chunks() else None


@pytest.mark.plain
def test_pieces_are_not_joined_before_the_counted_bytes_are_there():
    parser = ChunkedReply(10)
    parser.feed(b"1")
    assert parser.take(1000) is None

    for _ in range(100):
        parser.feed(b"22")
        assert parser.take(1000) is None

    assert 100 == len(parser._unjoined_chunks)


@pytest.mark.parametrize("piece_bytes", [1_500_014, 1_500_000, 300_000, 65_537])
def test_long_strings_are_cut_out_wherever_the_pieces_end(piece_bytes):
    long = bytes(range(250)) * 6_000
    requests = [(b"SET", b"a", long), (b"GET", b"a"), (b"SET", long, long[1:]), (b"GET", b"b")]
    data = encode_requests(requests)

    parser, taken = RequestParser(), []
    for at in range(0, len(data), piece_bytes):
        parser.feed(data[at : at + piece_bytes])
        taken += parser.take(100)

    assert requests == taken
    assert 0 == parser.buffered_bytes


def test_replies_with_long_strings_are_cut_out_as_they_came():
    replies = [b"$1500000\r\n" + b"x" * 1_500_000 + b"\r\n", b"+OK\r\n"]
    data = b"".join(replies)

    cutter, taken = ReplySplitter(), []
    for at in range(0, len(data), 300_000):
        cutter.feed(data[at : at + 300_000])
        taken += cutter.take()

    assert replies == taken
