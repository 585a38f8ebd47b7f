"""The choice of the database user that starts the process of the node."""

import fcntl
from contextlib import closing
from unittest import mock

import pytest

from leto_adapters.database.node import client
from leto_adapters.database.node.users import FileLock, UserKey

pytestmark = pytest.mark.extended

LOCAL = UserKey(has_address=False, release="a1", settings="b1")
REPLICATING = UserKey(has_address=True, release="a1", settings="b2")


@pytest.mark.parametrize(
    "own_key, other_key, launches", [(LOCAL, REPLICATING, False), (REPLICATING, LOCAL, True)]
)
def test_a_user_without_an_address_leaves_the_start_to_one_that_can_replicate(
    tmp_path, monkeypatch, own_key, other_key, launches
):
    monkeypatch.setattr(client, "launch", launch := mock.Mock())
    monkeypatch.setattr(client, "control", mock.MagicMock())
    monkeypatch.setattr(client.ProcessClient, "watch", lambda _: None)
    settings = mock.Mock(directory=tmp_path, tls=None, can_host=True, user_key=lambda: own_key)
    user = client.ProcessClient(settings, on_node_gone=mock.Mock(), on_store_seen=mock.Mock())

    with closing(FileLock(tmp_path, other_key.file_name, fcntl.LOCK_SH)):
        user.start()
        user._release_user_lock()

    assert launches == launch.called
