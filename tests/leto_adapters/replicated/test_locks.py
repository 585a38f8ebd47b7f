"""The claim of a replicated object's lock."""

import asyncio

import pytest

from leto_adapters.replicated import replicate
from leto_adapters.replicated.locks import LockClaim
from leto_sim.hosts import HostWorld
from tests.support.leases import App

pytestmark = pytest.mark.extended


def test_a_lock_that_is_released_between_an_attempt_and_the_wait_is_acquired():
    async def program():
        async with replicate(App(), name="a", directory="data", address="n1:7000") as app:
            claim = LockClaim(app, "lock:stock", ttl_ms=30_000)
            async with app.lock("stock") as first_token:
                assert await claim.try_acquire() is None

            await claim.wait_until_free()

            assert await claim.try_acquire() > first_token

    world = HostWorld(1, seed=0, stalls=False, long_delays=False)
    world.run(lambda w: w.hosts[0].run(lambda: asyncio.run(program())))
