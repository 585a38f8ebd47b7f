"""A cache overflows the memory ten times, beside BullMQ and a lock, while the leader dies."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from leto_adapters.processes import wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]

LIMIT_BYTES = 20 << 20
VALUE = b"x" * 2_000
KEYS_PER_PIPELINE = 200
PIPELINES_PER_NODE = 10 * LIMIT_BYTES // (3 * KEYS_PER_PIPELINE * len(VALUE)) + 1


def write_cache(port, errors):
    """Write a third of ten times the limit through one node. Repeat each pipeline that fails."""
    client = redis.Redis(port=port)
    pipeline_number = 0
    while pipeline_number < PIPELINES_PER_NODE:
        pipeline = client.pipeline(transaction=False)
        for key_number in range(KEYS_PER_PIPELINE):
            pipeline.set(f"cache:{port}:{pipeline_number}:{key_number}", VALUE, ex=3600)
        try:
            replies = pipeline.execute(raise_on_error=False)
        except redis.RedisError as error:
            replies = [error]
        failures = {f"{type(reply).__name__}: {reply}" for reply in replies if reply is not True}
        errors.extend(failures)
        if failures:
            time.sleep(0.1)
        else:
            pipeline_number += 1


@pytest.mark.timeout(600)
def test_only_the_cache_is_evicted_and_no_write_fails_for_lack_of_memory(cluster, node_js):
    leader = cluster.leader
    survivor = next(node for node in cluster.nodes if node is not leader)
    client = redis.Redis(port=survivor.port)
    client.config_set("maxmemory-eviction-keys", "cache:*")
    client.config_set("maxmemory", LIMIT_BYTES, "maxmemory-policy", "allkeys-lru")
    lock = client.lock("lock:report", timeout=3600)
    assert lock.acquire(blocking=False)
    command = [node_js, Path(__file__).with_name("jobs_beside_cache.mjs"), str(survivor.port)]
    errors = []

    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as jobs,
        ThreadPoolExecutor() as pool,
    ):
        assert b"ready\n" == jobs.stdout.readline()
        writers = [pool.submit(write_cache, node.port, errors) for node in cluster.nodes]
        assert wait_until(lambda: client.info()["evicted_keys"] > 20_000, timeout_s=300)
        victim = cluster.leader
        victim.kill()
        victim.start()
        for writer in writers:
            writer.result()
        report = json.loads(jobs.communicate()[0])

    assert wait_until(victim.is_ready, timeout_s=60)
    assert report["acknowledged"] > 0
    assert [] == report["lost"]
    assert lock.owned()
    errors = [error for error in errors + report["errors"] if "is loading the dataset" not in error]
    assert [] == [error for error in errors if "memory" in error.lower()]
    assert b"Equal: 3 of 3 nodes" == client.execute_command("RAFT", "COMPARE")
