"""Node's usual Redis programs, unmodified, while the leader dies or their node restarts."""

import json
import subprocess
from pathlib import Path

import pytest
import redis

from leto_adapters.processes import wait_until
from tests.applications import recipes
from tests.support.real_nodes import is_free

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]

HERE = Path(__file__).parent
MANY = 40
RECOMMENDED = ("-standalone=yes", "-overload-policy=wait", "-leader-wait=6s")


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


def test_ioredis_fails_no_command_while_its_node_restarts(new_node, node_js):
    node = new_node("id1", *RECOMMENDED, f"-requirepass={recipes.OPTIONS['password']}")
    node.start()
    assert wait_until(lambda: not is_free(node.port), timeout_s=60)
    client = redis.Redis(port=node.port, **recipes.OPTIONS)
    for batch in range(100):  # the node needs a while to load these
        client.mset({f"session:{batch}:{number}": "x" for number in range(1_000)})
    client.save()
    # With these retries, it connects during the load, and outlasts the load on any machine.
    retries = "retryStrategy: () => 20, maxRetriesPerRequest: null"
    options = f"{{...{recipes.IOREDIS}, port: {node.port}, {retries}}}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    with subprocess.Popen([node_js, HERE / "restart_client.mjs", options], **pipes) as program:
        try:
            assert "connected\n" == program.stdout.readline()
            node.stop()
            node.start()
            client.set("has restarted", 1)
            found = json.loads(program.communicate(timeout=60)[0])
        finally:
            program.kill()

    assert [] == found["errors"]
    assert 0 < found["sent"] == found["stored"]
    assert "closing connections that cannot be served" in node.log.read_text()
