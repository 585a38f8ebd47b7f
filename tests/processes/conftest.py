"""Whole nodes, met as their users meet them: processes, ports, signals, disks."""

import pytest

from tests.support import real_nodes
from tests.support.concurrent_clients import (
    redis_server,
    servers,
    three_nodes,
    two_shards,
    two_shards_reversed,
)
from tests.support.real_nodes import cluster_of_three, new_node
from tests.support.redis_source import new_server, source

__all__ = [
    "cluster_of_three",
    "free_port",
    "new_node",
    "new_server",
    "redis_server",
    "servers",
    "source",
    "three_nodes",
    "two_shards",
    "two_shards_reversed",
]


@pytest.fixture
def free_port():
    """A port of 127.0.0.1 on which nothing listens."""
    return real_nodes.free_ports(1)[0]
