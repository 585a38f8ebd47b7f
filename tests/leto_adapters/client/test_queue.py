"""A queue with an item that its worker cannot decode, on simulated hosts."""

import asyncio

import attrs
import pytest

from leto.replicated.codec import NotPlain
from tests.support.leases import CLIENT

pytestmark = pytest.mark.extended


@attrs.frozen
class Mail:
    to: str


def test_an_unreadable_job_raises_an_error_and_does_not_block_later_jobs():
    async def work():
        events = []
        async with CLIENT.open() as (cluster, _counter, strings):
            mails = cluster.queue("jobs", Mail)
            await strings.put("not a mail")
            await mails.put(Mail("ann"))
            for _ in range(3):  # the first retry is immediate, and the second one is delayed
                try:
                    async with mails.job(timeout_s=0) as job:
                        events.append(job.item)
                except NotPlain:
                    events.append("unreadable")
        return events

    world = CLIENT.new_world(seed=1, stalls=False, long_delays=False)
    events = world.run(lambda w: w.hosts[0].run(lambda: asyncio.run(work())))

    assert ["unreadable", "unreadable", Mail("ann")] == events
