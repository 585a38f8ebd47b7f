"""The garbage collector beside a running node."""

import asyncio
import gc
import weakref

import pytest

from leto_adapters.runtime.gc_control import collect_garbage_between_turns


class Loop:
    """Refers to itself: only the collector frees it."""

    def __init__(self):
        self.itself = self


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            [[] for _ in range(100_000)]  # what has Python look for garbage
            await asyncio.sleep(0)


async def test_garbage_that_is_old_is_freed():
    with collect_garbage_between_turns(asyncio.get_running_loop()):
        garbage = Loop()
        gc.collect(1)  # it survives, and is old from now on
        freed = weakref.ref(garbage)
        del garbage

        await until(lambda: freed() is None)


async def test_what_stays_is_not_looked_at_again():
    with collect_garbage_between_turns(asyncio.get_running_loop()):
        data = [[] for _ in range(1_000)]

        def how_many_are_in_sight():
            in_sight = {id(each) for each in gc.get_objects()}
            return sum(id(each) in in_sight for each in data)

        assert len(data) == how_many_are_in_sight()
        await until(lambda: not how_many_are_in_sight())


@pytest.mark.extended
async def test_python_never_looks_at_everything_amid_a_turn():
    looks = []

    def look(phase, info):
        looks.append(info["generation"])

    with collect_garbage_between_turns(asyncio.get_running_loop()):
        gc.callbacks.append(look)
        try:
            kept = [[[]] for _ in range(100_000)]
        finally:
            gc.callbacks.remove(look)

    assert len(kept) == 100_000
    assert 1 in looks
    assert 2 not in looks


async def test_afterwards_python_looks_as_it_did_before():
    before = gc.get_threshold(), len(gc.callbacks)

    with pytest.raises(RuntimeError), collect_garbage_between_turns(asyncio.get_running_loop()):
        raise RuntimeError

    assert before == (gc.get_threshold(), len(gc.callbacks))
    assert gc.get_freeze_count() == 0
