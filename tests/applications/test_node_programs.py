"""Node's usual Redis programs, unmodified, while the leader dies."""

import json
import subprocess
from pathlib import Path

import pytest
import redis

from tests.applications import recipes

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]

HERE = Path(__file__).parent
MANY = 40


def test_ioredis_node_redis_and_bullmq_do_everything_once(deployment, node_js):
    deployment.create_user("BullMQ")
    (tls,) = recipes.tls_settings("BullMQ")
    own = json.dumps({"port": deployment.port, "password": recipes.USER_PASSWORD})
    connection = f"{{...{recipes.IOREDIS}, ...{own}, {tls}}}"
    options = f"{{connection: {connection}, {recipes.prefix_setting('BullMQ')}}}"

    output = deployment.run_through_failover([node_js, HERE / "programs.mjs", options])

    found = json.loads(output.splitlines()[-1])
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
