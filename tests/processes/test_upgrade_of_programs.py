"""Hosts of a replicated program move from the previous release to this one, one after the other."""

import json
import subprocess
import sys

import pytest

from tests.support.real_nodes import free_ports

from .test_upgrade import THIRD, earlier

__all__ = ["earlier"]

pytestmark = pytest.mark.thorough

FIFTH = "e37cc53efdd9a807a4808649fa57686638c8e785"
SIXTH = "5d3008b67d71d26ae97288d2d8a1cd9befa8f82a"
LEVEL_9 = "017ab3d4f53aa0098e361178c4fbe2a37b012d03"

HOST = """
import enum, heapq, json, sys
from concurrent.futures import ThreadPoolExecutor
import leto
from leto.raft import Config
from leto_adapters.replicated import Machine, command, replicate_blocking

class State(enum.StrEnum):
    OPEN = "open"

class Taken(Exception):
    pass

class Hall(Machine):
    seats: dict[int, tuple[bytes, State]]
    visits: list[int]

    @command
    def visit(self) -> int:
        visits = self.visits
        self.visits += [1]
        visits.append(2)  # its effect depends on the command level, and the nodes compare results
        return len(self.visits)

    @command
    def reserve(self, seat: int, guest: bytes, state: State) -> int:
        heapq.heappush(self.visits, 0)  # whether that is rolled back depends on the level too
        if seat in self.seats:
            raise Taken(seat)
        self.seats[seat] = (guest, state)
        return len(self.seats)

name, address, join = sys.argv[1:]
where = {"name": name, "directory": name, "address": address, "join": join}
with replicate_blocking(Hall(), config=Config(snapshot_after_entries=10), **where) as hall:
    print(json.dumps(leto.__file__), flush=True)
    for seat in map(int, sys.stdin):
        with ThreadPoolExecutor() as pool:  # concurrent calls may share a request
            assert 5 == len(set(pool.map(lambda _: hall.visit(), range(5))))
        count = hall.reserve.once(f"seat {seat}", seat, bytes([255, seat]), State.OPEN)
        try:
            hall.reserve(seat, b"", State.OPEN)
        except Taken as taken:
            seats = hall.read(lambda hall: [[*guest, state] for guest, state in hall.seats.values()])
            print(json.dumps([count, taken.args, seats]), flush=True)
"""


@pytest.mark.parametrize("release", [THIRD, FIFTH, SIXTH, LEVEL_9])
def test_hosts_of_both_releases_serve_one_object(release, earlier, tmp_path, monkeypatch):
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    hosts, seats = {}, []

    def start(name):
        hosts[name] = subprocess.Popen(
            [sys.executable, "-c", HOST, name, addresses[name], ",".join(addresses.values())],
            cwd=tmp_path,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def is_earlier(name):
        return json.loads(hosts[name].stdout.readline()).startswith(str(tmp_path))

    def reserve(host, seat):
        print(seat, file=host.stdin, flush=True)
        assert [seat, [seat], seats] == json.loads(host.stdout.readline())

    def every_host_reserves():
        for host in [*hosts.values()] * 4:
            seats.append([255, len(seats) + 1, "open"])
            reserve(host, len(seats))
        for host in hosts.values():
            reserve(host, 1)  # a repetition of the first call

    try:
        earlier(release)
        for name in addresses:
            start(name)
        assert all(map(is_earlier, addresses))
        every_host_reserves()
        assert list(tmp_path.glob("a/*.snapshot"))
        monkeypatch.delenv("PYTHONPATH")

        for name in [*addresses] * 2:
            hosts[name].communicate()
            assert 0 == hosts[name].returncode
            start(name)
            assert not is_earlier(name)
            every_host_reserves()
    finally:
        for host in hosts.values():
            host.kill()
            host.wait()
            host.stdin.close()
            host.stdout.close()
