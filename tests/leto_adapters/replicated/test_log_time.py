"""Time passes outside of commands, on an idle cluster too."""

import asyncio
import time
from contextlib import suppress

import pytest

from leto_adapters.replicated import Machine, NodeStopped, NotDone, command, replicate
from leto_adapters.replicated.calls import log_time
from leto_sim import SimulatedCluster
from leto_sim.hosts import HostWorld
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended


class Timer(Machine):
    due_ms: int = 0

    @command
    def set(self, after_ms: int) -> int:
        self.due_ms = self.now_ms + after_ms
        return self.now_ms

    def left_ms(self) -> int:
        return self.due_ms - self.now_ms


@pytest.fixture
def options(tmp_path, monkeypatch):
    """Return the arguments for two nodes. Their programs cannot rely on the wall clock."""
    monkeypatch.setattr(log_time, "read_both", lambda: (log_time.monotonic_us(), 0))
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    return (
        {"name": "a", "directory": tmp_path / "a", "address": first},
        {"name": "b", "directory": tmp_path / "b", "address": second, "join": first},
    )


@pytest.mark.virtual_time
async def test_until_and_read_see_a_deadline_pass_on_each_host(options):
    async with replicate(Timer(), **options[0]) as a, replicate(Timer(), **options[1]) as b:
        for timer in a, b:
            await timer.set(8_000)

            async with asyncio.timeout(9):
                await timer.until(lambda timer: timer.left_ms() <= 0)

            assert -500 < await timer.read(Timer.left_ms) <= 0


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_host_that_restarts_in_an_idle_cluster_has_its_time(options, is_shared):
    learner = options[1] | {"role": "learner", "shared_by_workers": is_shared}
    async with replicate(Timer(), **options[0]) as a:
        async with replicate(Timer(), **learner):
            await a.set(0)
        await asyncio.sleep(30)

        async with replicate(Timer(), **learner) as b:
            assert abs(a.now_ms - b.now_ms) < 500


@pytest.mark.virtual_time
async def test_a_worker_that_starts_in_an_idle_cluster_has_its_time(options):
    shared = options[0] | {"shared_by_workers": True}
    async with replicate(Timer(), **shared) as first:
        await first.set(20_000)
        await asyncio.sleep(30)

        async with replicate(Timer(), **shared) as late:
            assert -11_000 < late.left_ms() < -9_000


@pytest.mark.parametrize(
    "attempt",
    [lambda timer: timer.set(1), lambda timer: timer.until(lambda _: False)],
    ids=["call", "until"],
)
def test_a_block_that_retries_at_once_ends_when_its_node_stops(attempt):
    endings = set()

    async def retry(timer):
        await asyncio.sleep(3)  # the disk fails meanwhile
        write = asyncio.gather(timer.set(1), return_exceptions=True)
        for _ in range(1_000):
            with suppress(NotDone):
                await attempt(timer)
        endings.add("the block was never cancelled")
        await write

    async def main():
        try:
            async with replicate(Timer(), name="a", directory="a", address="127.0.0.1:7001") as app:
                await retry(app)
        except NodeStopped:
            endings.add("stopped")

    def fail_disk(world):
        world.hosts[0].start(main)
        time.sleep(2)
        world.hosts[0].fail_disk()
        time.sleep(3)

    HostWorld(1, stalls=False, long_delays=False).run(fail_disk)

    assert {"stopped"} == endings


def test_a_simulated_query_sees_time_pass_and_changes_no_time_of_a_command():
    cluster = SimulatedCluster(Timer)
    began_ms = cluster.client().set(2_000).result()

    cluster.run_for(5_000_000)

    assert -3_500 < cluster.query(Timer, Timer.left_ms) <= -3_000
    assert {began_ms} == {node.machine.now_ms for node in cluster.nodes}
