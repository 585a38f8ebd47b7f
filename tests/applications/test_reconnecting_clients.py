"""The clients of a dead leader do not depose its successor when they all reconnect."""

import subprocess
from pathlib import Path

import pytest
import redis

from leto_adapters.processes import wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]

PROGRAM = Path(__file__).with_name("reconnecting_clients.mjs")
CLIENTS = 2000  # each sends INFO when it has connected


def term_of(node):
    with redis.Redis(port=node.port) as client:
        return client.info("raft")["term"]


@pytest.mark.timeout(300)
def test_two_thousand_ioredis_clients_reconnect_without_a_second_election(cluster, node_js):
    leader = cluster.leader
    survivors = [node for node in cluster.nodes if node is not leader]
    command = [node_js, PROGRAM, str(CLIENTS), str(leader.port)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    first_term = term_of(leader)

    with subprocess.Popen(command, **pipes) as program:
        try:
            assert "connected\n" == program.stdout.readline()
            assert first_term == term_of(leader)
            leader.kill()
            assert wait_until(lambda: any(node.is_leading() for node in survivors), timeout_s=60)
            successor = next(node for node in survivors if node.is_leading())
            second_term = term_of(successor)
            program.communicate(f"{successor.port}\n", timeout=200)
        finally:
            program.kill()

    assert 0 == program.returncode
    assert CLIENTS == redis.Redis(port=successor.port).scard("reconnected")
    assert [second_term, second_term] == [term_of(node) for node in survivors]
    assert successor.is_leading()
