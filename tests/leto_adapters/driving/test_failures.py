"""A custom driver gets an error if its disk fails, or if a peer breaks the protocol."""

import errno
import os
from contextlib import closing

import pytest

from leto.raft.actions import Write
from leto.raft.entries import HardState
from leto.raft.events import WriteFailed, Written
from leto_adapters.driving import peers
from leto_adapters.driving.disk import Disk, bootstrap
from leto_adapters.runtime.disk import Files

pytestmark = pytest.mark.extended


def open_disk(root):
    bootstrap(root, {"a": "a:1"})
    return closing(Disk(root / "a"))


def write_term(term):
    return Write(seq=term, hard_state=HardState(current_term=term))


def test_a_disk_writes_and_confirms_nothing_after_an_error(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    events = []
    with open_disk(tmp_path) as disk:
        disk.perform(write_term(1), events.append)
        with monkeypatch.context() as patches:
            patches.setattr(Files, "perform", fail)
            disk.perform(write_term(2), events.append)

        disk.perform(write_term(3), events.append)
        disk.perform_all([write_term(4), write_term(5)], events.append)

    assert [Written, WriteFailed] == [type(event) for event in events]
    with closing(Disk(tmp_path / "a")) as disk:
        assert 1 == disk.restored.hard_state.current_term


def test_a_damaged_frame_ends_the_connection(tmp_path):
    with open_disk(tmp_path) as disk:
        inbox, greeting = peers.Inbox(peers.hello(disk)), bytearray(peers.greeting(disk))
    greeting[-1] ^= 1

    with pytest.raises(ConnectionError, match="checksum"):
        inbox.feed(bytes(greeting))


def test_a_node_of_another_cluster_is_rejected(tmp_path):
    with open_disk(tmp_path / "ours") as ours, open_disk(tmp_path / "theirs") as theirs:
        inbox, greeting = peers.Inbox(peers.hello(ours)), peers.greeting(theirs)

    with pytest.raises(ConnectionError, match="cluster"):
        inbox.feed(greeting)
