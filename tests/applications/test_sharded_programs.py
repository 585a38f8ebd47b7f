"""The table of libraries in "Use a sharded cluster": each through one address of two shards."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from django.conf import settings as django_settings
from django.core.cache.backends.redis import RedisCache as DjangoCache
from django_redis.cache import RedisCache as DjangoRedisCache
from limits import parse, storage, strategies
from rq import Queue

from leto_adapters.processes import wait_until
from tests.support.real_nodes import start

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("sharded applications")]

FLAGS = ("-standalone", "yes", "-secret", "shared by all nodes of the test")
VALUES = {f"key{number}": number for number in range(20)}


@pytest.fixture(scope="module")
def urls(new_node):
    first = new_node("id1", *FLAGS)
    start(first)
    second = new_node("id2", *FLAGS, "-join", f"127.0.0.1:{first.port}")
    start(second)
    with redis.Redis(port=first.port) as client:
        assert wait_until(lambda: "id2" in str(client.info("raft")), timeout_s=30)
        split = ["split", "id2", "--slot", "8192", "--address", f"127.0.0.1:{first.port}"]
        subprocess.run([Path(sys.executable).with_name("leto"), *split], check=True, input="")
        client.config_set("independent-shards", "yes")
    return [f"redis://127.0.0.1:{node.port}" for node in (first, second)]


@pytest.fixture
def url(urls):
    return urls[0]


def test_redis_py_needs_pipelines_that_are_no_transactions(url):
    with redis.Redis.from_url(url) as client, client.lock("guard", timeout=30):
        plain, transaction = client.pipeline(transaction=False), client.pipeline()
        for key in VALUES:
            plain.incr(f"count:{key}")
            transaction.incr(f"count:{key}")

        assert [1] * len(VALUES) == plain.execute()
        assert client.mset({f"count:{key}": 0 for key in VALUES})
        with pytest.raises(redis.RedisError, match="same slot"):
            transaction.execute()


@pytest.fixture(params=[DjangoCache, DjangoRedisCache])
def new_cache(request, url, monkeypatch):
    if not django_settings.configured:  # another module configures Django for good
        monkeypatch.setattr("django_redis.cache.settings", object())
        for module in "pool", "client.default":
            monkeypatch.setattr(f"django_redis.{module}.settings", object())
    return lambda **options: request.param(url, options)


def test_a_django_cache_spreads_its_keys_except_in_set_many(new_cache):
    cache = new_cache()
    for key, value in VALUES.items():
        cache.set(key, value)

    assert VALUES == cache.get_many(VALUES)
    assert 2 == cache.incr("key1")
    cache.delete_many(VALUES)
    assert {} == cache.get_many(VALUES)
    with pytest.raises(redis.RedisError, match="same slot"):
        cache.set_many(VALUES)
    cache.clear()


def test_a_django_cache_with_a_hash_tag_does_everything(new_cache):
    cache = new_cache(KEY_PREFIX="{cache}")

    cache.set_many(VALUES)

    assert VALUES == cache.get_many(VALUES)
    if isinstance(cache, DjangoRedisCache):
        assert len(VALUES) == cache.delete_pattern("key*")


def test_celery_runs_tasks_and_chords_with_a_hash_tag(url):
    options = {"cwd": Path(__file__).parent, "env": os.environ | {"LETO": url}}
    command = [sys.executable, "-m", "celery", "-A", "sharded_celery_tasks", "worker", "-P", "solo"]
    with subprocess.Popen(command, **options) as worker:
        try:
            total = subprocess.check_output([sys.executable, "sharded_celery_tasks.py"], **options)
        finally:
            worker.kill()

    assert 90 == int(total)


@pytest.mark.parametrize("name", ["jobs", "{jobs}"])
def test_rq_cannot_enqueue(url, name):
    with redis.Redis.from_url(url) as client, pytest.raises(redis.RedisError, match="same slot"):
        Queue(name, connection=client).enqueue(abs, -1)


@pytest.mark.parametrize(
    "strategy",
    [
        strategies.FixedWindowRateLimiter,
        strategies.MovingWindowRateLimiter,
        strategies.SlidingWindowCounterRateLimiter,
    ],
)
def test_limits_needs_no_setting(url, strategy):
    limiter, limit = strategy(storage.storage_from_string(url)), parse("2/day")

    for user in VALUES:
        assert [True, True, False] == [limiter.hit(limit, strategy.__name__, user) for _ in "123"]


BULLMQ_PROGRAM = """
import { Queue, Worker } from "bullmq";
const connection = { host: "127.0.0.1", port: Number(new URL(process.env.LETO).port) };
for (const name of ["{mail}", "{reports}", "{a}", "{b}"]) {
  await new Queue(name, { connection }).add("double", 21);
  const worker = new Worker(name, async (job) => 2 * job.data, { connection });
  console.log(await new Promise((resolve) => worker.on("completed", (_, result) => resolve(result))));
}
process.exit(0);
"""


BULLMQ_FLOWS_PROGRAM = """
import { FlowProducer, Worker } from "bullmq";
const connection = { host: "127.0.0.1", port: Number(new URL(process.env.LETO).port) };
const flows = new FlowProducer({ connection });
for (const queueName of ["{a}flow", "{b}flow"]) {
  const children = [20, 22].map((data) => ({ name: "part", queueName, data }));
  await flows.add({ name: "sum", queueName, children });
  await new Promise((resolve) => new Worker(queueName, async (job) => {
    if (job.name === "part") return job.data;
    console.log(Object.values(await job.getChildrenValues()).reduce((sum, part) => sum + part));
    resolve();
  }, { connection }));
}
process.exit(0);
"""

RSMQ_PROGRAM = """
import RedisSMQ from "rsmq";
const port = Number(new URL(process.env.LETO).port);
for (const ns of ["{a}rsmq", "{b}rsmq"]) {
  const rsmq = new RedisSMQ({ host: "127.0.0.1", port, ns }), qname = `jobs${port}`;
  await rsmq.createQueueAsync({ qname });
  const id = await rsmq.sendMessageAsync({ qname, message: "hello" });
  // The script that receives declares times as keys, which a Redis Cluster rejects too.
  const error = await rsmq.receiveMessageAsync({ qname }).catch((error) => error);
  if (error.code !== "CROSSSLOT") throw error;
  console.log(42 * await rsmq.deleteMessageAsync({ qname, id }));
}
process.exit(0);
"""


@pytest.mark.parametrize("node", [0, 1])
@pytest.mark.parametrize(
    "program, result_count",
    [(BULLMQ_PROGRAM, 4), (BULLMQ_FLOWS_PROGRAM, 2), (RSMQ_PROGRAM, 2)],
    ids=["BullMQ", "BullMQ's flows", "rsmq's producers"],
)
def test_queues_with_hash_tags_work_at_every_node(urls, node_js, node, program, result_count):
    with redis.Redis.from_url(urls[node]) as client:
        client.script_flush()

    output = subprocess.check_output(
        [node_js, "--input-type=module", "--eval", program],
        cwd=Path(__file__).parent,
        env=os.environ | {"LETO": urls[node]},
        timeout=60,
    )

    assert [b"42"] * result_count == output.split()
