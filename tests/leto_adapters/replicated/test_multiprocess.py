"""Processes of one machine that share a node, as the workers of a web server do."""

import asyncio
import subprocess
import sys
from itertools import chain
from pathlib import Path

import pytest

from leto.server.settings import InvalidSettings
from leto_adapters.replicated import Counter, Machine, command, replicate
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended

WORKER = """
import sys
from leto_adapters.replicated import replicate_blocking
from tests.leto_adapters.replicated.test_multiprocess import Site

directory, address = sys.argv[1:]
site = replicate_blocking(
    Site(), name="a", directory=directory, address=address, shared_by_workers=True
)
print("ready", flush=True)
for line in sys.stdin:
    for _ in range(int(line)):
        print(site.visit(), flush=True)
"""


class Site(Machine):
    visits: int = 0
    likes: Counter

    @command
    def visit(self) -> int:
        self.visits += 1
        return self.visits


class Worker:
    def __init__(self, *arguments):
        self.process = subprocess.Popen(
            [sys.executable, "-c", WORKER, *map(str, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=Path(__file__).parents[3],
        )

    def ready(self):
        assert "ready\n" == self.process.stdout.readline()
        return self

    def visit(self, times=1):
        self.process.stdin.write(f"{times}\n")
        self.process.stdin.flush()

    def counted(self, times=1):
        return [int(self.process.stdout.readline()) for _ in range(times)]

    def kill(self):
        self.process.kill()
        self.process.communicate()


def test_workers_share_a_node_and_the_next_one_runs_it_when_its_process_dies(tmp_path):
    [port] = free_ports(1)
    start = (tmp_path / ("long" * 40), f"127.0.0.1:{port}")
    workers = [Worker(*start) for _ in range(3)]
    for worker in workers:
        worker.ready()

    for worker in workers:
        worker.visit(30)
    assert list(range(1, 91)) == sorted(chain(*[worker.counted(30) for worker in workers]))

    lock = int((start[0] / "LOCK").read_text())
    [first] = [worker for worker in workers if worker.process.pid == lock]
    others = [worker for worker in workers if worker is not first]
    for worker in others:
        worker.visit(100)
    first.kill()  # it has the node, and calls of the others on their way
    counted = chain(*[worker.counted(100) for worker in others])
    assert list(range(91, 291)) == sorted(counted)
    for worker in others:
        worker.kill()


async def test_every_one_reads_what_any_has_called(tmp_path):
    [port] = free_ports(1)

    def opened():
        where = {"directory": tmp_path / "a", "address": f"127.0.0.1:{port}"}
        return replicate(Site(), name="a", shared_by_workers=True, **where)

    async with opened() as one, opened() as other:
        assert 1 == await one.visit()
        assert 2 == await other.visit()
        assert (2, 2) == (await one.read(lambda s: s.visits), await other.read(lambda s: s.visits))
        assert "a" == other.node.name
        members = {"a": f"127.0.0.1:{port}"}
        while not (one.node.is_leader and other.node.is_leader):  # noqa: ASYNC110 - there is no event for it
            await asyncio.sleep(0.01)
        assert (members, members["a"]) == (other.node.members, other.node.leader_address)
        with pytest.raises(AttributeError, match="a node supports only name, is_running"):
            _ = other.node.status
        async with other.lock("till"):
            assert 1 == await one.likes.add()
        await other.until(lambda site: site.likes.value == 1)


def test_only_a_class_with_commands_is_shared():
    class Plain:
        apply = snapshot = restore = len

    with pytest.raises(InvalidSettings, match="only a Machine can be shared"):
        replicate(
            Plain(), name="a", directory="a", address="127.0.0.1:7001", shared_by_workers=True
        )
