"""Clusters with automatic repair."""

import attrs
import pytest

from leto.resp import OK


@pytest.fixture
def new_cluster(world):
    """Makes a quiet cluster with two keys, whose nodes all have the same -join list."""

    def make(count=3, **settings):
        machines = world.cluster(count, **{"repairs": True, **settings})
        join = ",".join(f"127.0.0.1:{number}379" for number in range(1, count + 1))
        for machine in machines:
            machine.settings = attrs.evolve(machine.settings, join=join)
        client = world.client(machines[0])
        assert client.execute("SET first one-value") == OK
        assert client.execute("SET last another-value") == OK
        world.run(1_100)
        return machines

    return make


@pytest.fixture
def machines(new_cluster):
    return new_cluster()
