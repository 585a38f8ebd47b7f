"""Fencing tokens and change feeds across a restore, a repair and a forced recovery."""

import asyncio
import contextlib
import json
import shutil

import pytest
import redis.asyncio

from leto.raft import Config
from leto_adapters.client import connect
from leto_adapters.client.session import Unknown
from leto_adapters.commands import backup, repair, restore
from leto_adapters.replicated import ChangesLost, Counter, replicate
from leto_adapters.replicated.sqlite import Sqlite
from tests.support.real_nodes import free_ports, new_node, start

pytestmark = pytest.mark.virtual_time

__all__ = ["new_node"]


@pytest.fixture
def options(tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    return [
        {"name": name, "directory": tmp_path / name, "address": address}
        for name, address in zip("ab", addresses, strict=True)
    ]


async def take_token(holder):
    async with holder.lock("stock") as token:
        return token


async def assert_feeds_tell_histories_apart(replicated, old_position, write):
    """An old position is rejected. A new one works, also from before the first change."""
    start_position = json.loads(json.dumps(replicated.changes().position))
    for _ in range(10):
        await write()
    with pytest.raises(ChangesLost, match="restored or recovered"):
        await anext(replicated.changes(after=old_position))
    feed = replicated.changes(after=start_position)
    first, second = await anext(feed), await anext(feed)
    assert second == await anext(replicated.changes(after=first.position))
    assert second.position[1] < 2**53
    return feed.position


@pytest.mark.extended
@pytest.mark.parametrize("command", [restore, repair])
async def test_an_object_continues_in_a_new_epoch(options, tmp_path, command):
    old, new = options
    async with replicate(Counter(), **old) as counter:
        assert 1 == await take_token(counter)
        if command is restore:
            arguments = [str(tmp_path / "copy"), "--address", old["address"]]
            assert 0 == await asyncio.to_thread(backup.main, arguments)
        else:
            shutil.copytree(old["directory"], tmp_path / "copy")
        old_token, old_position = await take_token(counter), counter.changes().position

    assert 0 == command.main([str(tmp_path / "copy"), "-id=b", f"-raftdir={new['directory']}"])

    config = Config(snapshot_after_entries=2, trailing_entries=0)
    async with replicate(Counter(), **new, config=config) as counter:
        await assert_feeds_tell_histories_apart(counter, old_position, counter.add)
    async with replicate(Counter(), **new, config=config) as counter:  # from its snapshot
        assert old_token < await take_token(counter) < 2**53


@pytest.mark.extended
async def test_a_database_continues_in_a_new_epoch_on_all_nodes(options, tmp_path):
    old, new = options
    async with replicate(Sqlite(), **old) as db:
        await db.execute("create table t (v)")
        old_position = db.changes().position
        arguments = [str(tmp_path / "copy"), "--address", old["address"]]
        assert 0 == await asyncio.to_thread(backup.main, arguments)
    shutil.rmtree(old["directory"])

    assert 0 == restore.main([str(tmp_path / "copy"), "-id=b", f"-raftdir={new['directory']}"])

    async with (
        replicate(Sqlite(), **new) as db,
        replicate(Sqlite(), **old, join=new["address"]) as other,
    ):
        position = await assert_feeds_tell_histories_apart(
            db, old_position, lambda: db.execute("insert into t values (1)")
        )
        assert await anext(db.changes(after=position)) == await anext(other.changes(after=position))


@pytest.mark.extended
async def test_a_forced_recovery_keeps_a_running_feed_and_rejects_a_stored_position(options):
    first, second = options
    async with replicate(Counter(), **first) as counter:
        async with replicate(Counter(), **second, join=first["address"]) as other:
            old_token = await take_token(other)
            while len(counter.node.status.committed_configuration.voters) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        running_feed = counter.changes()
        old_position = running_feed.position
        async with redis.asyncio.from_url(f"redis://{first['address']}") as client:
            while not counter.node.status.is_without_quorum:  # noqa: ASYNC110
                await asyncio.sleep(0.05)

            await client.execute_command("RAFT", "RECOVER", "LOST", "b")

        await assert_feeds_tell_histories_apart(counter, old_position, counter.add)
        assert 1 == (await anext(running_feed)).result
        assert old_token + 1 < await take_token(counter)


@pytest.mark.extended
@pytest.mark.real_time
async def test_a_client_that_outlives_a_restore_gets_a_new_session_and_larger_tokens(
    new_node, tmp_path
):
    node = new_node("a", raftdir=str(tmp_path / "data"))
    start(node)
    address = f"127.0.0.1:{node.port}"
    async with connect(address) as cluster:
        assert 1 == await take_token(cluster)
        assert 0 == backup.main([str(tmp_path / "copy"), "--address", address])
        assert 2 == await take_token(cluster)
        node.kill()
        shutil.rmtree(tmp_path / "data")
        assert 0 == restore.main([str(tmp_path / "copy"), "-id=a", f"-raftdir={tmp_path / 'data'}"])
        start(node)

        with contextlib.suppress(Unknown):  # the first attempt may find the old connection broken
            await cluster.counter("visits").add()

        first, second = await take_token(cluster), await take_token(cluster)
        assert 2 < first == second - 1 < 2**53
