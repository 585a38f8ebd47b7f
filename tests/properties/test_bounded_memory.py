"""What the core holds for others is bounded, and the bound costs nothing but messages.

The bounds are made so small that whole clusters come up against them, which they do not
otherwise: a disk would have to hang while thousands of messages wait for it.
"""

import attrs
import pytest

from leto.raft import write_queue
from leto.raft.write_queue import WriteQueue
from leto_sim import draw_scenario
from leto_sim.systems.cores.level import LEVEL

HELD_MAX = 4  # to each of the others one: who asks only the same few for votes is never elected
SEEDS = range(3)


def with_slow_disks(seed):
    scenario = draw_scenario(seed, nodes=5, events_max=1_000)
    return attrs.evolve(scenario, disk=attrs.evolve(scenario.disk, sync_least_us=30_000))


@pytest.mark.plain
def test_messages_beyond_what_is_held_are_lost_and_nothing_else_is(monkeypatch):
    held = []
    hold = WriteQueue.delay_message

    def watched(lane, send, after):
        held.append(len(lane._delayed_messages))
        hold(lane, send, after)
        assert len(lane._delayed_messages) <= HELD_MAX

    monkeypatch.setattr(write_queue, "DELAYED_MESSAGES_MAX", HELD_MAX)
    monkeypatch.setattr(WriteQueue, "delay_message", watched)

    results = [LEVEL.create_run(with_slow_disks(seed)).run() for seed in SEEDS]

    assert [None] * len(SEEDS) == [result.violation for result in results]
    assert HELD_MAX in held, "no message was lost: the bound was never met"
