"""Whole nodes in one event loop, over TCP, each with its files."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import pytest

from leto.raft import Config
from leto.resp import ReplyParser, Simple, encode_request
from leto.server.settings import InvalidSettings
from leto_adapters.network.certificates import Tls
from leto_adapters.replicated import (
    CommandFailed,
    NodeStopped,
    NotDone,
    NotLeader,
    ReadPolicy,
    Refused,
    replicate,
)
from leto_adapters.replicated import node as nodes
from tests.support.certificates import certificates, files_in
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.virtual_time

__all__ = ["certificates"]


class Ledger:
    """Remembers every command; a snapshot is all of them."""

    def __init__(self):
        self.lines = []

    def apply(self, command):
        self.lines.append(command)
        return b"%d" % len(self.lines)

    def snapshot(self):
        return b"\n".join(self.lines)

    def restore(self, content):
        self.lines = content.split(b"\n") if content else []


class Place:
    """Where the nodes of a test are."""

    def __init__(self, directory):
        self.directory = directory
        self.addresses = {}

    def open(self, name, *, join=None, **more):
        return replicate(
            Ledger(),
            name=name,
            directory=self.directory / name,
            address=self.addresses.setdefault(name, free_address()),
            join=None if join is None else self.addresses[join],
            **more,
        )


@pytest.fixture
def place(tmp_path):
    return Place(tmp_path)


def free_address():
    [port] = free_ports(1)
    return f"127.0.0.1:{port}"


def lines(ledger):
    return list(ledger.lines)


async def until(happened):
    while not happened():  # noqa: ASYNC110 - there is no event for it
        await asyncio.sleep(0.01)


async def insist(ask):
    """Repeat what was certainly not done."""
    while True:
        try:
            return await ask()
        except NotLeader, Refused:
            await asyncio.sleep(0.05)


async def say(address, *words):
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    parser = ReplyParser()
    request = encode_request(words)
    writer.write(request[:1])  # the first byte alone does not tell a client from a node
    await asyncio.sleep(0.05)
    writer.write(request[1:])
    replies = []
    while not replies:
        parser.feed(await reader.read(65536))
        replies = parser.take(1)
    writer.close()
    return replies[0]


async def test_a_single_node_applies_and_answers(place):
    async with place.open("a") as node:
        await until(lambda: node.is_leader)
        first = await node.propose(b"one")
        second = await node.propose(b"")
        assert (b"1", b"2", [b"one", b""]) == (first, second, await node.query(lines))


async def test_what_was_acknowledged_is_there_after_a_restart(place):
    async with place.open("a") as node:
        await insist(lambda: node.propose(b"one"))
    async with place.open("a") as node:
        assert [b"one"] == await node.query(lines)


async def test_nodes_talk_by_tls(place, certificates):
    tls = Tls(files_in(certificates))
    async with place.open("a", tls=tls) as node, place.open("b", join="a", tls=tls) as other:
        await insist(lambda: node.propose(b"one"))
        assert [b"one"] == await other.query(lines)


async def test_many_commands_at_once_share_log_entries_and_keep_their_order(place):
    commands = [b"%d" % number for number in range(1, 501)]

    async with place.open("a") as node:
        await until(lambda: node.is_leader)
        before = node.status.last_log.index
        assert commands == await asyncio.gather(*(node.propose(command) for command in commands))
        assert commands == await node.query(lines)
        assert node.status.last_log.index - before < 50


async def test_a_snapshot_takes_the_place_of_the_log(place):
    thrifty = Config(snapshot_after_entries=5, snapshot_after_bytes=1, trailing_entries=0)

    async with place.open("a", config=thrifty) as node:
        for _ in range(30):
            await insist(lambda: node.propose(b"x" * 10_000))
        await until(lambda: node.status.first_index > 1)
    async with place.open("a", config=thrifty) as node:
        assert (True, [b"x" * 10_000] * 30) == (
            node.status.first_index > 1,
            await node.query(lines),
        )


async def test_three_nodes_lose_their_leader_and_nothing_else(place):
    async with AsyncExitStack() as others:
        async with place.open("a") as first:
            b = await others.enter_async_context(place.open("b", join="a"))
            c = await others.enter_async_context(place.open("c", join="b"))
            await until(lambda: len(first.status.configuration.voters) == 3)
            assert place.addresses == first.members
            await first.propose(b"one")
            assert [b"one"] == await b.query(lines)
            assert [b"one"] == await c.query(lines)
            assert b"2" == await b.propose(b"two")
            assert place.addresses["a"] == b.leader_address
        await until(lambda: b.is_leader or c.is_leader)
        leader, follower = (b, c) if b.is_leader else (c, b)
        assert b"3" == await follower.propose(b"three")
        assert [b"one", b"two", b"three"] == await leader.query(lines)
        async with place.open("a") as again:
            assert [b"one", b"two", b"three"] == await again.query(lines)


async def test_nodes_that_say_the_same_join_found_one_cluster_and_never_another(place):
    place.addresses.update({name: free_address() for name in "abc"})
    addresses = dict(place.addresses)
    place.addresses["all"] = ",".join(addresses.values())

    async with AsyncExitStack() as others, AsyncExitStack() as first:
        homes = {"a": first, "b": others, "c": others}
        started = [
            home.enter_async_context(place.open(name, join="all")) for name, home in homes.items()
        ]
        for node in await asyncio.gather(*started):
            await until(lambda node=node: addresses == node.members)

        await first.aclose()
        shutil.rmtree(place.directory / "a")
        again = await first.enter_async_context(place.open("a", join="all"))

        assert addresses == again.members
        assert set(again.status.configuration.voters) & set(node.status.configuration.voters)


async def test_a_member_is_removed_and_its_node_ends(place):
    async with place.open("a") as a:
        with pytest.raises(NodeStopped, match="not a member"):  # noqa: PT012 - the block ends
            async with place.open("b", join="a") as b:
                await until(lambda: len(a.status.configuration.voters) == 2)
                for node in (a, b):
                    with pytest.raises(Refused, match="no such member"):
                        await node.remove("z")
                await a.remove("b")
                assert {"a": place.addresses["a"]} == a.members
                await insist(lambda: b.propose(b"refused"))


@pytest.mark.parametrize(
    "argument, value", [("priority", -1), ("priority", "2"), ("role", "joining")]
)
def test_a_wrong_priority_or_role_is_named(argument, value, place):
    with pytest.raises(InvalidSettings, match=f"{argument}={value!r}: it must be"):
        place.open("a", **{argument: value})


async def test_a_node_has_its_priority_and_role_when_the_block_starts(place):
    async with place.open("a", priority=3), place.open("b", join="a", role="learner") as b:
        members = b.status.committed_configuration.members

    assert [("a", "voter", 3), ("b", "learner", 1)] == sorted(
        (member.name, member.role.value, member.priority) for member in members
    )


async def test_a_command_that_is_no_bytes_is_its_callers_mistake_alone(place):
    async with place.open("a") as node:
        with pytest.raises(TypeError, match=r"bytes.*str"):
            await node.propose("one")
        assert b"1" == await insist(lambda: node.propose(b"one"))


async def test_a_query_that_raises_does_no_harm(place):
    async with place.open("a") as node:
        with pytest.raises(IndexError):
            await node.query(lambda ledger: ledger.lines[7])
        assert b"1" == await insist(lambda: node.propose(b"one"))


async def test_calls_that_wait_when_the_block_ends_are_answered(place):
    async with place.open("a") as a:
        async with place.open("b", join="a"):
            await until(lambda: len(a.status.configuration.voters) == 2)
        waiting = asyncio.create_task(a.propose(b"lost?"))
        cancelled = asyncio.create_task(a.propose(b"lost?"))
        await asyncio.sleep(0.05)
        cancelled.cancel()
    with pytest.raises(NotDone):
        await waiting
    with pytest.raises(NodeStopped):
        await a.propose(b"too late")
    with pytest.raises(NodeStopped):
        await a.query(lines)


async def test_a_cluster_without_the_node_it_should_join_is_waited_for_until_cancelled(place):
    place.addresses["missing"] = free_address()

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.5), place.open("b", join="missing"):
            pytest.fail("it has come in")


async def test_a_cluster_that_is_not_there_is_not_waited_for_for_ever(place):
    place.addresses["missing"] = free_address()

    with pytest.raises(TimeoutError, match=r"has let this node join within 0\.2 s"):
        async with place.open("b", join="missing", patience_s=0.2):
            pytest.fail("it has come in")


async def test_other_event_loops_may_ask_too(place):
    async def view():
        total = await insist(lambda: node.propose(b"one"))
        return total, await node.query(lines)

    async with place.open("a") as node:
        assert (b"1", [b"one"]) == await asyncio.to_thread(asyncio.run, view())
    with pytest.raises(NodeStopped):
        await asyncio.to_thread(asyncio.run, node.propose(b"too late"))


async def test_a_command_on_which_the_machine_raises_fails_alone(place, monkeypatch):
    def apply(ledger, command):
        ledger.lines.append(command)
        return b"%d" % int(command)

    monkeypatch.setattr(Ledger, "apply", apply)
    async with place.open("a") as a, place.open("b", join="a") as b:
        assert b"1" == await insist(lambda: a.propose(b"1"))
        with pytest.raises(CommandFailed, match=r"ValueError: invalid literal .*test_node"):
            await a.propose(b"two")
        assert b"3" == await a.propose(b"3")
        assert [b"1", b"3"] == await a.query(lines) == await b.query(lines)
    async with place.open("a") as a, place.open("b"):
        assert [b"1", b"3"] == await a.query(lines)


async def test_a_node_whose_program_knows_less_serves_no_more(place, monkeypatch):
    async with place.open("a") as a:
        with pytest.raises(NodeStopped, match="different results on this node than at the leader"):  # noqa: PT012
            async with place.open("b", join="a") as b:
                monkeypatch.setattr(b._machine, "apply", lambda _: 1 / 0, raising=False)
                assert b"1" == await insist(lambda: a.propose(b"new"))
                await b.query(lines)


async def test_the_port_answers_clients_too_but_has_no_keys(place):
    async with place.open("a"):
        address = place.addresses["a"]
        assert Simple("PONG") == await say(address, b"PING")
        assert b"cluster_id" in await say(address, b"INFO", b"raft")
        assert "has no keys" in (await say(address, b"SET", b"key", b"value")).message
        assert "no such member" in (await say(address, b"LEAVE", b"z")).message


async def test_the_loop_keeps_its_own_exception_handler(place):
    def handler(_loop, _context): ...

    asyncio.get_running_loop().set_exception_handler(handler)
    async with place.open("a"):
        assert asyncio.get_running_loop().get_exception_handler() is handler


async def test_leadership_is_handed_over_on_request(place):
    async with place.open("a") as a, place.open("b", join="a") as b:
        await insist(lambda: a.propose(b"one"))
        for node in (a, b):
            with pytest.raises(Refused, match="no such member"):
                await node.transfer_leadership("z")
        await insist(lambda: a.transfer_leadership("b"))
        await until(lambda: b.is_leader)
        await insist(lambda: b.propose(b"two"))
        assert (False, [b"one", b"two"]) == (a.is_leader, await a.query(lines))


async def test_a_lease_read_may_take_longer_than_the_lease(place, monkeypatch):
    def read_slowly(machine):
        monkeypatch.setattr(nodes, "monotonic_us", lambda: 1 << 62)
        return lines(machine)

    async with place.open("a") as node:
        await insist(lambda: node.change_lease(5))
        await insist(lambda: node.propose(b"one"))
        await asyncio.sleep(0.15)  # a heartbeat: the first round with that lease

        assert [b"one"] == await node.query(read_slowly, policy=ReadPolicy.LEASE, patience_s=0.1)


async def test_a_query_says_on_what_it_is_to_rest(place, monkeypatch):
    async with place.open("a") as node:
        await insist(lambda: node.change_lease(5))
        await insist(lambda: node.propose(b"one"))
        await asyncio.sleep(0.15)  # a heartbeat: the first round with that lease
        kinds = (ReadPolicy.STALE, ReadPolicy.LEASE, ReadPolicy.INDEX)
        answers = [await node.query(lines, policy=kind) for kind in kinds]
        monkeypatch.setattr(nodes, "monotonic_us", lambda: 1 << 62)
        with pytest.raises(Refused, match="the lease has expired"):
            await node.query(lines, policy=ReadPolicy.LEASE, patience_s=0.1)
        assert [[b"one"]] * 4 == [*answers, await node.query(lines)]
