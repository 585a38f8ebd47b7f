"""Neither a forgotten argument nor a lost disk lets an embedded node answer from a new cluster."""

import asyncio
import socket
import threading
import time
from contextlib import suppress

import pytest

from leto.server.settings import InvalidSettings
from leto.wal import segment_name
from leto_adapters.database import NotCommitted, connect
from leto_adapters.replicated import Machine, NotDone, command, replicate
from leto_adapters.replicated.sqlite import Sqlite
from leto_sim.hosts import HostWorld

FIRST = "n1:7000"


class Counter(Machine):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


@pytest.mark.parametrize(
    "addresses",
    [{"address": "10.0.0.1:7001"}, {"address": "0.0.0.0:7001", "advertise": "10.0.0.1:7001"}],
)
def test_only_a_new_node_on_a_network_needs_join(tmp_path, addresses):
    arguments = {"name": "a", "directory": tmp_path, "secret": "s"} | addresses

    with pytest.raises(InvalidSettings, match=r"needs join=.*pass join=10\.0\.0\.1:7001"):
        replicate(Counter(), **arguments)
    replicate(Counter(), join="10.0.0.1:7001", **arguments)
    (tmp_path / segment_name(1)).touch()
    replicate(Counter(), **arguments)


@pytest.mark.parametrize("name", ["join", "archive"])
def test_an_empty_argument_is_refused(tmp_path, name):
    with pytest.raises(InvalidSettings, match=f"^{name}='': it must be"):
        replicate(Counter(), name="a", directory=tmp_path, address="127.0.0.1:7001", **{name: ""})


def own_arguments():
    name = socket.gethostname()
    return {"name": name, "address": f"{name}:7000", "secret": "s"}


async def use_object(directory, on_answer):
    async with replicate(Counter(), directory=directory, join=FIRST, **own_arguments()) as counter:
        on_answer(counter.total)
        await asyncio.Event().wait()


async def use_sqlite(directory, on_answer):
    node = replicate(Sqlite(), directory=directory, join=FIRST, timeout_s=5, **own_arguments())
    async with node as db:
        with suppress(NotDone):
            on_answer(await db.execute("create table if not exists t (v)"))
        await asyncio.Event().wait()


def use_database(directory, on_answer):
    with suppress(NotCommitted):
        db = connect(directory, peers=FIRST, **own_arguments())
        on_answer(db.execute("select * from sqlite_master").fetchall())
    threading.Event().wait()


@pytest.mark.extended
@pytest.mark.parametrize("use", [use_object, use_sqlite, use_database])
def test_a_first_node_that_has_lost_its_disk_does_not_answer_alone(use):
    def test(w):
        first, answers = w.hosts[0], []

        def on_answer(answer):
            answers.append(answer)

        for count, host in enumerate(w.hosts, 1):
            host.start(use, "data", on_answer)
            while len(answers) < count:
                time.sleep(0.1)
        time.sleep(3)
        answers.clear()

        for _ in range(2):  # the second start has the cluster that began by accident
            first.kill()
            time.sleep(3)
            first.start(use, "empty", on_answer)
            time.sleep(8)

        assert [] == answers

    HostWorld(("n1", "n2", "n3"), time_limit_s=60, check_raft=False, stalls=False).run(test)
