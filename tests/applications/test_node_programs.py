"""Node's usual Redis programs, unmodified, while the leader dies."""

import json
import subprocess
from pathlib import Path

import pytest
import redis

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]

HERE = Path(__file__).parent
MANY = 40


def test_ioredis_node_redis_and_bullmq_do_everything_once(cluster, node_js):
    with cluster.dying_leader(after_s=1.5) as port:
        run = subprocess.run(  # noqa: PLW1510 - its words are in the assertion
            [node_js, HERE / "programs.mjs", str(port)], capture_output=True, text=True, timeout=60
        )

    assert 0 == run.returncode, run.stderr
    found = json.loads(run.stdout.splitlines()[-1])
    assert [MANY, MANY] == found["ioredis"]
    assert [MANY, MANY] == found["nodeRedis"]
    assert [2 * number for number in range(MANY)] == found["bullmq"]


def test_ioredis_reads_from_a_follower(cluster, node_js):
    leader = cluster.leader
    redis.Redis(port=leader.port).set("seen", "yes")

    run = subprocess.run(  # noqa: PLW1510 - the same
        [node_js, HERE / "follower.mjs", str(leader.port)],
        capture_output=True,
        text=True,
        timeout=60,
    )

    assert ["slave", "yes"] == json.loads(run.stdout or "null"), run.stderr
