"""What the tests of the real world share. A test may be `async`."""

import asyncio
import inspect

import pytest

from leto_sim.hosts import HostWorld
from tests.support import real_nodes
from tests.support.real_nodes import new_node

__all__ = ["free_ports", "new_node"]

WITHIN_S = 60


@pytest.fixture
def free_ports():
    """Two ports of 127.0.0.1 on which nothing listens."""
    return real_nodes.free_ports(2)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Run an `async` test in the simulator if it is marked so, and otherwise on a real loop.

    The real loop is that of the fixture `new_loop`, if the test has it.
    """
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    given = pyfuncitem.funcargs
    arguments = {name: given[name] for name in inspect.signature(pyfuncitem.obj).parameters}

    async def in_time():
        async with asyncio.timeout(WITHIN_S):
            await pyfuncitem.obj(**arguments)

    if uses_virtual_time(pyfuncitem):
        HostWorld(1, seed=0, check_raft=False, stalls=False).run(lambda _world: in_time())
    else:
        with asyncio.Runner(loop_factory=given.get("new_loop")) as runner:
            runner.run(in_time())
    return True


def uses_virtual_time(item):
    needs_real_time = item.config.getoption("real_time") or item.get_closest_marker("real_time")
    return item.get_closest_marker("virtual_time") and not needs_real_time
