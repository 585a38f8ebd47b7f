"""`@world.replicas` with the objects of `connect`."""

import asyncio
from functools import partial

import pytest

from leto_adapters.replicated import Counter, LeaseLost, NotDone
from leto_sim.programs import world
from tests.leto_sim.programs.replicas.callers import CALLERS

pytestmark = pytest.mark.extended


@world.replicas(Counter, clients=True, seeds=12)
async def test_a_lock_of_simulated_clients_gives_growing_tokens(ann, bob):
    tokens = []

    async def work(counter):
        while True:
            try:
                async with counter.lock("till") as token:
                    tokens.append(token)
                    return await counter.add.once(counter.node.name)
            except NotDone, LeaseLost:
                await asyncio.sleep(1)

    numbers = await asyncio.gather(world.supervise(work, ann), work(bob))

    assert ([1, 2], len(tokens)) == (sorted(numbers), len(set(tokens)))


@pytest.mark.thorough
def test_a_client_that_recovers_from_lost_changes_passes(monkeypatch):
    monkeypatch.setattr(world, "replicas", partial(world.replicas, clients=True, seeds=30))

    CALLERS["feed_resumes_from_now"](is_repaired=True)()
