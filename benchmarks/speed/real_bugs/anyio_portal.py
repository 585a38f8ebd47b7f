"""A task keeps running although its future was cancelled in another thread."""

import anyio
from anyio.from_thread import start_blocking_portal


def main():
    ended = []

    async def sleep():
        await anyio.sleep(5)
        ended.append(True)

    with start_blocking_portal() as portal:
        future = portal.start_task_soon(sleep)
        assert future.cancel()
    assert not ended
