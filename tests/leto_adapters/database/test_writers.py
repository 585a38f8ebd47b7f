"""A node reports its progress to a fake leader when it asks for the write lock."""

import asyncio
import math
from contextlib import suppress
from unittest import mock

import pytest

from leto_adapters.database.node import write_lock
from leto_adapters.database.node.lag import Progress
from leto_adapters.database.node.write_lock import LockRequest
from leto_adapters.database.node.writers import WriterQueue
from leto_adapters.replicated import NotDone

pytestmark = pytest.mark.extended


def new_node(slow_write_us=0):
    node = mock.Mock()
    node.status = mock.Mock(node_id=7, slow_write_us=slow_write_us, disk_has_hung=False)
    return node


def requests_of(node):
    return [call.args[0] for call in node.program.send_to_leader.mock_calls]


@pytest.mark.parametrize(
    "slow_write_us, progress_report", [(0, (b"applied", b"7", b"900")), (3_000_000, ())]
)
async def test_only_a_node_whose_disk_keeps_up_asks_the_others_to_wait_for_it(
    slow_write_us, progress_report
):
    node = new_node(slow_write_us)

    LockRequest(node, b"owner", "client", Progress(lambda: 5, lambda: 900)).release()

    wait, _drop = requests_of(node)
    assert (b"WRITELOCK", b"wait", b"owner", b"client", b"5", *progress_report) == wait


async def test_a_node_that_cannot_catch_up_gives_the_lock_back_and_admits_its_lag(monkeypatch):
    monkeypatch.setattr(write_lock, "_REPEAT_S", math.inf)
    node, machine = new_node(), mock.Mock(applied_bytes=900)
    machine.visible.head.number, node.query = 5, mock.AsyncMock(side_effect=NotDone("no reply"))
    replies = asyncio.Queue()
    node.program.send_to_leader.side_effect = lambda _, on_reply: replies.put_nowait(on_reply)
    queue = WriterQueue(node, machine)
    writer = queue.add("client", joins_groups=True)
    running = asyncio.create_task(queue.run())

    (await replies.get())(8)  # the lock is granted at this version
    await replies.get()
    await replies.get()

    _first_wait, drop, second_wait, *_ = requests_of(node)
    assert b"drop" == drop[1]
    assert b"lagged" in second_wait
    assert (1, 3) == (queue.progress.missed_turns, queue.progress.missing_versions)
    assert not writer.reply.done()
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
