"""Nodes that present themselves as a standalone Redis primary."""

import pytest

from leto.resp import OK, ErrorReply
from leto.server import Settings, WriteMode
from leto.server.settings import InvalidSettings


def test_every_node_looks_like_a_primary_without_replicas_or_cluster(world):
    for machine in world.cluster(3, writes=WriteMode.FORWARD, standalone=True):
        client = world.client(machine)

        lines = client.execute("INFO replication cluster").split()
        role, _, replicas = client.execute("ROLE")
        hello = client.execute("HELLO 2")

        assert {b"role:master", b"connected_slaves:0", b"cluster_enabled:0"} <= set(lines)
        assert not [line for line in lines if line.startswith((b"slave", b"master_host"))]
        assert (b"master", ()) == (role, replicas)
        assert b"master" == hello[hello.index(b"role") + 1]
        assert (b"cluster-enabled", b"no") == client.execute("CONFIG GET cluster-enabled")
        assert (b"replicaof", b"") == client.execute("CONFIG GET replicaof")
        assert OK == client.execute("REPLICAOF NO ONE")


def test_a_client_that_probes_for_a_cluster_is_not_redirected_afterwards(world):
    client = world.client(world.cluster(2, writes=WriteMode.FORWARD, standalone=True)[1])

    probe = client.execute("CLUSTER SLOTS")

    assert ErrorReply("ERR This instance has cluster support disabled") == probe
    assert OK == client.execute("SET a 1")


def test_a_standalone_node_must_forward_writes():
    with pytest.raises(InvalidSettings, match="use -writes forward"):
        Settings(name="id1", standalone=True, writes=WriteMode.MOVED)
