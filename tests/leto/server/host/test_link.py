"""One stream: words out of bytes."""

import pytest

from leto.server.host.link import HANDSHAKE_BYTES_MAX, Link
from leto.server.host.turn import Turn
from leto.server.world import ConnectionId
from leto.wire import FrameReader, Goodbye, GoodbyeCode, Ping, encode
from leto.wire.frames import encode_frame

PING = encode(Ping())
UNKNOWN_TYPE = 60_000


class LinkOwner:
    """Notes what a link says of itself."""

    def __init__(self):
        self.turn = Turn()
        self.words = []
        self.ends = []

    def on_message(self, link, word):
        self.words.append(word)
        link.is_authenticated = True
        link.is_closed = isinstance(word, Goodbye)

    def drop(self, link, reason):
        self.ends.append(f"dropped: {reason}")

    def on_link_closed(self, link, reason):
        self.ends.append(f"hung up: {reason}")


@pytest.fixture
def owner():
    return LinkOwner()


@pytest.fixture
def link(owner):
    return Link(owner, ConnectionId(1), "there", is_outbound=True)


def test_nothing_is_taken_in_behind_the_word_that_ends_it(owner, link):
    goodbye = Goodbye(GoodbyeCode.STOPPING, "enough")

    link.on_data(encode(goodbye) + PING)

    assert [goodbye] == owner.words


def test_a_word_of_a_later_version_is_passed_over(owner, link):
    link.on_data(encode_frame(UNKNOWN_TYPE, [b"?"]) + PING)

    assert [Ping()] == owner.words


def test_a_word_that_makes_no_sense_ends_it(owner, link):
    (frame,) = FrameReader().feed(encode(Goodbye(GoodbyeCode.STOPPING, "enough")))

    link.on_data(encode_frame(frame.type, [b""]) + PING)

    (end,) = owner.ends
    assert end.startswith("dropped: ")
    assert [] == owner.words


def test_bytes_that_are_no_frames_end_it(owner, link):
    link.on_data(b"GET / HTTP/1.1\r\n\r\n" * 3)

    (end,) = owner.ends
    assert end.startswith("dropped: ")


def test_its_keeper_is_told_that_the_other_side_hung_up(owner, link):
    link.on_backlog(7)
    link.on_closed("reset")

    assert 7 == link.unsent_bytes
    assert ["hung up: reset"] == owner.ends


def test_a_large_frame_is_not_decoded_before_the_handshake_has_ended(owner, link):
    link.on_data(encode_frame(UNKNOWN_TYPE, [bytes(HANDSHAKE_BYTES_MAX)]) + PING)

    assert [f"dropped: its handshake exceeds {HANDSHAKE_BYTES_MAX} bytes"] == owner.ends
    assert [] == owner.words


def test_a_large_frame_may_arrive_together_with_the_end_of_the_handshake(owner, link):
    link.on_data(PING + encode_frame(UNKNOWN_TYPE, [bytes(HANDSHAKE_BYTES_MAX)]) + PING)

    assert ([], [Ping(), Ping()]) == (owner.ends, owner.words)
