"""The cluster's write lock: who takes it, who is shown to hold it, and when it is lost."""

import pytest

from leto_adapters.database import NotCommitted
from leto_adapters.database.node.write_lock import LockQueue


@pytest.mark.usefixtures("in_threads")
def test_a_leader_that_does_not_serve_the_lock_yet_keeps_running(new_cluster, monkeypatch, caplog):
    with monkeypatch.context() as patches:
        patches.setattr(LockQueue, "attach", lambda _queue: None)
        cluster = new_cluster(2).start()
        for host in (0, 1):
            with pytest.raises(NotCommitted, match="database is locked"):
                cluster.connect(host, timeout=0.1).execute("create table t (v)")

    cluster.connect(1).execute("create table t (v)")

    assert "has stopped" not in caplog.text
