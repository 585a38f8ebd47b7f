"""The parts of a live import, between fake Redis servers and a fake cluster."""

import os
from contextlib import closing, nullcontext
from types import SimpleNamespace
from unittest import mock

import pytest

from leto.server.addresses import Address
from leto_adapters.errors import Failed
from leto_adapters.importing import follow, source, target
from leto_adapters.importing.report import Report
from leto_adapters.importing.scratch import Scratch
from leto_adapters.importing.servers import Layout, Server, find_master
from leto_adapters.importing.spool import Spool

pytestmark = pytest.mark.extended

FIRST, SECOND, THIRD = (Address(name, 6379) for name in ("first", "second", "third"))


class Shard:
    """A cluster's only shard. It knows its keys, and until when their expiry is paused."""

    def __init__(self):
        self.keys, self.now_s, self.expiry_resumes_at_s = set(), 1_000, 0

    def write(self, _database, _label, request):
        if request[0] == b"HOLDEXPIRY":
            self.execute(*request)
        elif request[0] == b"FLUSHALL":
            self.keys.clear()
        else:
            assert b"MSET" == request[0]
            self.keys.update(request[1::2])

    def execute(self, name, duration_ms):
        assert "HOLDEXPIRY" == os.fsdecode(name)
        self.expiry_resumes_at_s = self.now_s + int(duration_ms) / 1000

    execute_last = execute

    def flush(self):
        pass

    def close(self):
        pass


@pytest.fixture
def shard():
    return Shard()


@pytest.fixture
def cluster(shard, monkeypatch):
    client = SimpleNamespace(address=THIRD, execute=lambda _: b"")
    monkeypatch.setattr(target, "connect", lambda *_: nullcontext(client))
    monkeypatch.setattr(target, "ShardWriter", lambda *_: shard)
    monkeypatch.setattr(target, "time", SimpleNamespace(monotonic=lambda: shard.now_s))
    with closing(target.Target([THIRD], None, None, Scratch())) as cluster:
        yield cluster


def test_expiry_stays_paused_during_a_long_import(cluster, shard):
    cluster.begin_expiry_pause()

    for _ in range(3 * target.EXPIRY_PAUSE_MS // 1000):
        cluster.pause_expiry()
        shard.now_s += 1
        assert shard.now_s < shard.expiry_resumes_at_s

    cluster.close()
    assert shard.now_s == shard.expiry_resumes_at_s


def test_expiry_is_paused_again_at_once_after_a_failed_switchover(cluster, shard):
    cluster.pause_expiry()
    cluster.resume_expiry()
    assert shard.now_s == shard.expiry_resumes_at_s

    cluster.pause_expiry()

    assert shard.now_s < shard.expiry_resumes_at_s


def rdb_with(*keys):
    """Return a snapshot with a string in each key, and without a checksum."""
    items = b"".join(b"\x00%c%b\x01v" % (len(key), key) for key in keys)
    return b"REDIS0009" + items + b"\xff" + bytes(8)


def test_a_repeated_copy_deletes_the_keys_that_the_source_no_longer_has(
    cluster, shard, monkeypatch
):
    spools, copies = [], []

    def new_link(_server, spool, _print_message):
        spools.append(spool)
        spool.write(rdb_with(b"kept", b"deleted"))
        return mock.Mock(stream_start_offset=0)

    def on_message(text):
        if "keys copied" not in text:
            return
        copies.append(set(shard.keys))
        if len(copies) == 1:
            spools[0].reset("the backlog is too small")
            spools[0].write(rdb_with(b"kept", b"new"))
        else:
            spools[0].fail(Failed("the end"))

    report = Report()
    monkeypatch.setattr(report, "print_message", on_message)
    monkeypatch.setattr(Server, "connect", lambda _: nullcontext())
    monkeypatch.setattr(source, "ReplicationLink", new_link)
    monkeypatch.setattr(follow, "fetch_layout", lambda _: Layout({FIRST: ()}))
    monkeypatch.setattr(follow, "copy_users", lambda *_: set())
    monkeypatch.setattr(follow, "copy_settings", lambda *_: None)
    monkeypatch.setattr(follow, "Thread", mock.Mock())  # it would read the standard input
    live_import = follow.LiveImport(
        Server(FIRST, None), cluster, report, pause_s=10, accepts_losses=False
    )

    with pytest.raises(Failed, match="the end"):
        live_import.run()

    assert [{b"kept", b"deleted"}, {b"kept", b"new"}] == copies


def set_masters(monkeypatch, master_by_replica):
    def connect(server):
        info = "role:master\r\n"
        if master := master_by_replica.get(server.address):
            info = f"role:slave\r\nmaster_host:{master.host}\r\nmaster_port:{master.port}\r\n"
        return nullcontext(SimpleNamespace(execute_checked=lambda *_: info.encode()))

    monkeypatch.setattr(Server, "connect", connect)


def test_the_master_is_found_at_the_end_of_a_chain_of_replicas(monkeypatch):
    set_masters(monkeypatch, {FIRST: SECOND, SECOND: THIRD})

    assert THIRD == find_master(Server(FIRST, None)).address


def test_replicas_of_each_other_have_no_master(monkeypatch):
    set_masters(monkeypatch, {FIRST: SECOND, SECOND: FIRST})

    with pytest.raises(Failed, match="has no master"):
        find_master(Server(FIRST, None))


def test_the_spool_frees_its_disk_space_unless_it_must_rewind(tmp_path):
    scratch, path = Scratch(), tmp_path / "spool"
    scratch.create_file = lambda: path.open("w+b")
    with closing(Spool(scratch)) as spool:
        spool.retains_read_data = True
        spool.write(b"snapshot")
        assert b"snapshot" == spool.read(0)
        spool.rewind()

        assert b"snapshot" == spool.read(0)
        assert 0 == path.stat().st_size


def test_a_snapshot_of_a_newer_format_is_called_too_new():
    with closing(
        source.SourceServer(Server(FIRST, None), Report(), Scratch(), has_all_keys=True)
    ) as server:
        server.spool.write(b"REDIS0015\x40\x03key")

        with pytest.raises(Failed, match=r"first:6379 is too new.* without --follow"):
            server.check_dump()
