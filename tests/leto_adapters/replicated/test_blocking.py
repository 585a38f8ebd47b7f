"""The same machine for programs with threads, and on trio."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
from sortedcontainers import SortedDict

from leto.server.settings import InvalidSettings
from leto_adapters.replicated import (
    Counter,
    Machine,
    NodeStopped,
    Queue,
    Refused,
    ReplicatedDict,
    command,
    replicate_blocking,
)
from leto_adapters.replicated import machine as machine_module
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended


class Site(Machine):
    visits: int = 0
    flags: ReplicatedDict[str, bool]
    likes: Counter
    mails: Queue[str]
    groups: dict[int, list[int]]
    ranks: SortedDict[int, int]

    @command
    def rotate(self, number: int) -> None:
        """Replace all entries, and give other threads many chances to see a part of that."""
        for collection, value in ((self.groups, [number]), (self.ranks, number)):
            collection.clear()
            for key in range(number, number + 5):
                collection[key] = value
                time.sleep(0)

    @command
    def visit(self, count: int = 1) -> int:
        if not count:
            raise ValueError("nobody came")
        self.visits += count
        return self.visits


def opened(directory, **more):
    [port] = free_ports(1)
    arguments = {"name": "a", "directory": directory, "address": f"127.0.0.1:{port}"}
    return replicate_blocking(Site(), **arguments | more)


@pytest.fixture
def site(tmp_path):
    with opened(tmp_path / "a") as site:
        yield site


def test_threads_call_and_are_told_results_and_errors(site):
    with ThreadPoolExecutor(8) as threads:
        visits = list(threads.map(lambda _: site.visit(), range(200)))

    assert list(range(1, 201)) == sorted(visits)
    assert (200, 200) == (site.visits, site.read(lambda one: one.visits))
    with pytest.raises(ValueError, match="nobody came"):
        site.visit(0)
    with pytest.raises(TypeError, match="only a @command may change visits"):
        site.visits = 1
    assert 200 == site.visits


def test_what_stands_in_the_machine_is_there_too(site):
    site.flags.set("new", value=True)

    assert 2 == site.likes.add(2)
    assert (True, False, 1) == (site.flags["new"], "old" in site.flags, len(site.flags))
    assert site.flags.get("new")
    assert ["new"] == list(site.flags)
    assert (5, 5) == (site.visit.once("first", 5), site.visit.outcome("first"))


def test_one_thread_has_a_lock_and_one_a_job(site):
    inside = []

    def hold():
        with site.lock("till") as token:
            inside.append(token)
            assert [token] == inside
            inside.clear()

    threads = [threading.Thread(target=hold) for _ in range(5)]
    for thread in threads:
        thread.start()
    site.mails.put("one")
    with pytest.raises(ZeroDivisionError), site.mails.job():
        1 / 0  # noqa: B018
    with site.mails.job() as job:
        assert "one" == job.item
    for thread in threads:
        thread.join()
    assert 0 == len(site.mails)


def test_what_is_wrong_is_said_where_it_is_started(tmp_path):
    with pytest.raises(InvalidSettings, match="address="):
        opened(tmp_path, address="nowhere")
    with pytest.raises(TimeoutError, match="has let this node join"):
        opened(tmp_path, join="127.0.0.1:1", patience_s=0.1)


def test_nothing_is_called_after_the_end(tmp_path):
    with opened(tmp_path) as site:
        site.visit()
    with pytest.raises(NodeStopped):
        site.visit()


def test_a_program_on_trio_calls_from_its_threads(site):
    async def main():
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(trio.to_thread.run_sync, site.visit)

    trio.run(main)

    assert 5 == site.visits


@pytest.mark.parametrize("iterate", ["items", "keys", "values", "__iter__"])
def test_a_loop_does_not_see_the_changes_that_happen_meanwhile(site, iterate):
    site.flags.update({"a": True, "b": False})

    seen = [site.flags.set(repr(item), value=True) for item in getattr(site.flags, iterate)()]

    assert 2 == len(seen)


def test_another_thread_never_iterates_over_half_of_a_command(site):
    site.rotate(0)
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(lambda: [site.rotate(number) for number in range(30)])

        while not writer.done():
            groups = [(key, list(group)) for key, group in site.groups.items()]
            assert [(groups[0][0] + offset, [groups[0][0]]) for offset in range(5)] == groups
            assert {5} == set(map(len, (list(site.groups), dict(site.groups))))
            assert {5} == set(map(len, (list(site.ranks.irange()), list(site.ranks.values()))))
        writer.result()


def test_closing_twice_does_nothing(tmp_path):
    with opened(tmp_path / "a") as site:
        site.close()
        site.close()

    with pytest.raises(NodeStopped, match="it was closed"):
        site.visit()


def test_a_child_that_was_forked_during_a_command_gets_an_error_from_its_reads(monkeypatch):
    with ThreadPoolExecutor(1) as node_thread:
        guard = node_thread.submit(machine_module._CommandLock).result()
        monkeypatch.setattr(guard, "_process_id", 0)  # as in a child
        monkeypatch.setattr(machine_module, "_INHERITED_LOCK_TIMEOUT_S", 0)
        assert guard.is_other_thread()

        node_thread.submit(guard.acquire).result()

        with pytest.raises(Refused, match="forked in the middle of a command"):
            guard.is_other_thread()
