"""Automatic repair with real files: in embedding programs, and in processes of `leto`."""

import asyncio
import os
import random
import shutil
import threading
from collections import Counter
from contextlib import AsyncExitStack, suppress

import pytest

from leto.raft import Config
from leto.resp import OK
from leto.wal import SegmentReader, segment_number
from leto_adapters.processes import NodeProcess, wait_until
from leto_adapters.replicated import Machine, NodeStopped, command, replicate
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended

PATIENT = Config(election_timeout_min_us=5_000_000, election_timeout_max_us=6_000_000)
"""The leader stays, however slow the machine is. Only it knows what a follower has acknowledged."""


class Notes(Machine):
    lines: list[str]

    @command
    def add(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)


class ByteNotes:
    def __init__(self):
        self.content = b"notes:"

    def apply(self, command):
        self.content += command
        return self.content

    def snapshot(self):
        return self.content

    def restore(self, content):
        self.content = content


class Programs:
    """Three embedded nodes, of which the first leads."""

    def __init__(self, directory, new_machine):
        self.directory = directory
        self.new_machine = new_machine
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]

    def open(self, number, **arguments):
        return replicate(
            self.new_machine(),
            name=f"n{number}",
            directory=self.directory / str(number),
            address=self.addresses[number],
            join=self.addresses[0] if number else None,
            config=PATIENT,
            **arguments,
        )


def flip_bit_in_log(directory, marker):
    path = next(path for path in sorted(directory.glob("wal-*")) if marker in path.read_bytes())
    content = bytearray(path.read_bytes())
    content[content.index(marker)] ^= 1
    path.write_bytes(content)


def test_a_program_with_a_damaged_log_gets_a_new_copy_before_its_block_starts(tmp_path):
    programs = Programs(tmp_path, Notes)

    async def run():
        async with programs.open(0), programs.open(1):
            async with programs.open(2) as notes:
                await notes.add("first line")
            flip_bit_in_log(tmp_path / "2", b"first line")

            with pytest.raises(NodeStopped, match="damaged"):
                async with programs.open(2, repair=False):
                    pass
            async with programs.open(2) as notes:
                assert await notes.add("second line") == 2

    asyncio.run(run())


@pytest.mark.parametrize("new_machine", [Notes, ByteNotes])
def test_a_program_with_an_old_copy_of_its_directory_is_repaired_while_it_runs(
    tmp_path, new_machine
):
    programs = Programs(tmp_path, new_machine)

    async def add(handle, line):
        if new_machine is Notes:
            await handle.add(line)
        else:
            await handle.propose(line.encode())

    async def run():
        async with AsyncExitStack() as running:
            leader = await running.enter_async_context(programs.open(0))
            await running.enter_async_context(programs.open(1))
            async with programs.open(2) as follower:
                await add(follower, "a")
                shutil.copytree(tmp_path / "2", tmp_path / "copy")
                await add(follower, "b")
                await add(follower, "c")
            shutil.rmtree(tmp_path / "2")
            (tmp_path / "copy").rename(tmp_path / "2")

            handle = await running.enter_async_context(programs.open(2))
            node = handle.node if new_machine is Notes else handle
            await node.query(lambda _: None, patience_s=60)
            await add(handle, "d")
            await add(leader, "e")

            assert (tmp_path / "2" / "last-repair").exists()
            return await node.query(lambda machine: machine, patience_s=60)

    machine = asyncio.run(run())

    if new_machine is Notes:
        assert list(machine.lines) == ["a", "b", "c", "d", "e"]
    else:
        assert machine.content == b"notes:abcde"


# --- processes ---------------------------------------------------------------------------


@pytest.fixture
def nodes(tmp_path):
    """Three serving processes with the same -join list."""
    ports = free_ports(6)
    join = ",".join(f"127.0.0.1:{port}" for port in ports[:3])
    started = [
        NodeProcess(
            name,
            (
                *("-id", name, "-raftdir", str(tmp_path / name), "-join", join, "-writes=forward"),
                *(f"-listen=127.0.0.1:{port}", f"-raftbind=127.0.0.1:{peer_port}"),
            ),
            port,
            tmp_path / f"{name}.log",
        )
        for name, port, peer_port in zip(("id1", "id2", "id3"), ports[:3], ports[3:], strict=True)
    ]
    try:
        for node in started:
            node.start()
        wait_until_healthy(started)
        yield started
    finally:
        for node in started:
            node.kill()


def persistence_of(node):
    with suppress(OSError):
        reply = node.execute("INFO", "persistence")
        if isinstance(reply, bytes):
            return dict(line.split(":", 1) for line in reply.decode().splitlines() if ":" in line)
    return {}


def is_healthy(node):
    return node.is_ready() and persistence_of(node).get("repair_state") == "none"


def wait_until_healthy(nodes):
    for node in nodes:
        assert wait_until(lambda node=node: is_healthy(node), timeout_s=60), node.log.read_text()


def flip_random_bit(directory, rng):
    """Flip a bit in the snapshot or in the frames of the log; return the file's kind."""
    used_bytes = {path: path.stat().st_size for path in directory.glob("*.snapshot")}
    if not used_bytes or rng.randrange(3):
        used_bytes = {}
        for path in directory.glob("wal-*.log"):
            reader = SegmentReader(segment_number(path.name))
            reader.feed(path.read_bytes())
            used_bytes[path] = reader.end.offset
    (path,) = rng.choices(list(used_bytes), list(used_bytes.values()))
    content = bytearray(path.read_bytes())
    content[rng.randrange(used_bytes[path])] ^= 1 << rng.randrange(8)
    path.write_bytes(content)
    return path.name.partition("-")[0]


def write_until_stopped(nodes, acknowledged, stop):
    rng, number = random.Random(0), 0
    while not stop.wait(0.01):
        number += 1
        with suppress(OSError):
            if rng.choice(nodes).execute("SET", f"key{number}", str(number)) == OK:
                acknowledged.append(number)


@pytest.mark.thorough
@pytest.mark.timeout(1800)
def test_fifty_flipped_bits_under_load_lose_no_acknowledged_write(nodes, tmp_path):
    rng, acknowledged, outcomes = random.Random(1), [], Counter()
    stop = threading.Event()
    writer = threading.Thread(target=write_until_stopped, args=(nodes, acknowledged, stop))
    writer.start()
    try:
        for _ in range(50):
            victim, helper = rng.sample(nodes, 2)
            directory = tmp_path / victim.name
            if rng.randrange(2):
                victim.execute("SNAPSHOT")
            repairs_before = persistence_of(victim)["repairs"]
            victim.kill()
            file_kind = flip_random_bit(directory, rng)
            victim.start()
            wait_until(lambda v=victim: v.exit_code is not None or is_healthy(v), timeout_s=60)
            if victim.exit_code is not None:  # the bit was in the only record of the node's id
                assert "its node id cannot be read" in victim.log.read_text().splitlines()[-1]
                wait_until(
                    lambda v=victim, h=helper: h.execute("LEAVE", v.name) == OK, timeout_s=60
                )
                shutil.rmtree(directory)
                victim.start()
            wait_until_healthy(nodes)
            change = int(persistence_of(victim)["repairs"]) - int(repairs_before)
            outcomes[file_kind, "replaced" if change == 1 else "not replaced"] += 1
    finally:
        stop.set()
        writer.join()

    print(len(acknowledged), "acknowledged writes;", dict(outcomes))  # noqa: T201 - shown with -s
    for node in nodes:
        values = node.execute("MGET", *(f"key{number}" for number in acknowledged))
        assert values == tuple(b"%d" % number for number in acknowledged)


@pytest.mark.thorough
def test_all_nodes_write_their_deleted_files_again(nodes, tmp_path):
    assert nodes[0].execute("SET", "key", "value") == OK
    for node in nodes:
        for path in (tmp_path / node.name).iterdir():
            os.remove(path)  # noqa: PTH107

    for node in nodes:
        assert wait_until(lambda n=node: persistence_of(n).get("repairs") == "1", timeout_s=60)
    wait_until_healthy(nodes)
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()

    wait_until_healthy(nodes)
    assert nodes[2].execute("GET", "key") == b"value"
