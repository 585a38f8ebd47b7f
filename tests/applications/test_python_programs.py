"""Python's usual Redis programs, unmodified, while the leader dies."""

import asyncio
import importlib
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import kombu
import pytest
import redis
from django.conf import settings as django_settings
from kombu.transport.redis import QoS
from limits import parse, storage, strategies
from rq import Queue, SimpleWorker

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]  # they share a cluster

HERE = Path(__file__).parent
MANY = 40  # steps of 50 ms: the leader dies among them


def steps():
    for number in range(MANY):
        yield number
        time.sleep(0.05)


def double(number):
    return 2 * number


def test_redis_py_counts_in_transactions_under_a_lock(cluster):
    with cluster.dying_leader() as port, redis.Redis(port=port) as client:
        for number in steps():
            with client.lock("guard", timeout=30), client.pipeline() as pipeline:
                pipeline.watch("count")
                assert number == int(pipeline.get("count") or 0)
                pipeline.multi()
                pipeline.set("count", number + 1)
                pipeline.execute()

        assert str(MANY).encode() == client.get("count")


def test_redis_py_hears_channels(cluster):
    async def listen_and_tell(port):
        async with redis.asyncio.Redis(port=port) as client, client.pubsub() as heard:
            await heard.subscribe("news")
            assert "subscribe" == (await heard.get_message(timeout=5))["type"]
            for number in range(MANY):
                await client.publish("news", number)
                await asyncio.sleep(0.05)
            await client.publish("news", "end")
            messages = []
            while not messages or messages[-1] != b"end":
                messages.append((await heard.get_message(timeout=5))["data"])
            return messages

    with cluster.dying_leader() as port:
        messages = asyncio.run(listen_and_tell(port))

    assert [b"%d" % number for number in range(MANY)] == messages[:-1]


def test_celery_does_every_task_and_returns_its_result(cluster):
    with cluster.dying_leader(after_s=3) as port:
        environment = os.environ | {"LETO": f"redis://127.0.0.1:{port}"}
        worker = subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "-P", "solo"],
            cwd=HERE,
            env=environment,
        )
        try:
            asked = [sys.executable, HERE / "celery_tasks.py", str(MANY)]
            said = subprocess.run(  # noqa: PLW1510 - its words are in the assertion
                asked, cwd=HERE, env=environment, capture_output=True, text=True, timeout=100
            )
        finally:
            worker.send_signal(signal.SIGTERM)
            worker.wait(30)

    assert [2 * number for number in range(MANY)] == json.loads(said.stdout), said.stderr


def test_the_manuals_patch_returns_celerys_jobs_while_other_jobs_are_acknowledged(
    cluster, monkeypatch
):
    page = (HERE.parents[1] / "docs/reference/guarantees-in-detail.md").read_text()
    monkeypatch.setattr(QoS, "restore_by_tag", QoS.restore_by_tag)  # so that the patch is undone
    exec(page.split("# celery_restore.py")[1].split("```")[0], {})
    url = f"redis://127.0.0.1:{cluster.leader.port}"
    with kombu.Connection(url) as connection, redis.Redis.from_url(url) as other:
        queue, channel = connection.SimpleQueue("prefetched"), connection.default_channel
        queue.put("job")
        queue.get(block=False)
        restore, changes = channel._do_restore_message, iter(range(10))

        def restore_beside_other_worker(*args):
            other.hset("unacked", "other", next(changes))
            restore(*args)

        channel._do_restore_message = restore_beside_other_worker
        channel.qos.restore_unacked()

        assert (1, b"0") == (other.llen("prefetched"), other.hget("unacked", "other"))
        other.delete("unacked", "prefetched")


def test_rq_does_every_job(cluster):
    with cluster.dying_leader() as port, redis.Redis(port=port, db=2) as client:
        queue = Queue(connection=client)
        jobs = []
        for number in steps():
            jobs.append(queue.enqueue(double, number))
            if number % 10 == 9:
                SimpleWorker([queue], connection=client).work(burst=True)

        assert [2 * number for number in range(MANY)] == [job.return_value() for job in jobs]


@pytest.fixture(scope="module")
def django_caches(cluster):
    """Django's own cache and django-redis's, at the last node."""
    port = cluster.nodes[-1].port
    backends = ("django.core.cache.backends.redis.RedisCache", "django_redis.cache.RedisCache")
    django_settings.configure(
        CACHES={
            name: {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{port}/{3 + number}"}
            for number, (name, backend) in enumerate(
                zip(("default", "other"), backends, strict=True)
            )
        },
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    return importlib.import_module("django.core.cache").caches


def test_django_keeps_counts_sessions_and_locks(cluster, django_caches):
    sessions = importlib.import_module("django.contrib.sessions.backends.cache")
    cluster.make_follower(cluster.nodes[-1])
    with cluster.dying_leader():
        session = sessions.SessionStore()
        for cache in (django_caches["default"], django_caches["other"]):
            cache.set("count", 0)
        for number in steps():
            for cache in (django_caches["default"], django_caches["other"]):
                assert number + 1 == cache.incr("count")
            with django_caches["other"].lock("guard", timeout=30):
                session["number"] = number
                session.save()
            assert number == sessions.SessionStore(session.session_key)["number"]


def test_limits_lets_as_many_through_as_it_says(cluster):
    with cluster.dying_leader() as port:
        store = storage.storage_from_string(f"redis://127.0.0.1:{port}/5")
        for strategy in (
            strategies.FixedWindowRateLimiter,
            strategies.MovingWindowRateLimiter,
        ):
            limiter = strategy(store)
            let_through = [limiter.hit(parse("30/hour"), strategy.__name__) for _ in steps()]

            assert [True] * 30 + [False] * (MANY - 30) == let_through
