"""Python's usual Redis programs, unmodified, while the leader dies."""

import asyncio
import importlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import kombu
import pytest
import redis
from celery import Celery
from django.conf import settings as django_settings
from kombu.transport.redis import QoS
from limits import parse, storage, strategies
from rq import Queue, SimpleWorker

from leto_adapters.client import connect_blocking
from tests.applications import recipes

pytestmark = [pytest.mark.thorough, pytest.mark.xdist_group("applications")]  # they share a cluster

HERE = Path(__file__).parent
MANY = 40  # steps of 50 ms: the leader dies among them


def steps():
    for number in range(MANY):
        yield number
        time.sleep(0.05)


def steps_through_failover(deployment):
    for number in steps():
        if number == MANY // 2:
            deployment.kill_leader()
        yield number


def connect_as_user(deployment):
    options = recipes.OPTIONS | recipes.login_options("redis-py")
    return redis.Redis("127.0.0.1", deployment.port, **options)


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


def test_celery_does_every_task_and_returns_its_result(deployment):
    deployment.create_user("Celery")
    (url,) = recipes.tls_settings("Celery", deployment.port)
    environment = os.environ | {
        "LETO": url,
        "PYTHONPATH": str(HERE.parents[1]),
        "C_FORCE_ROOT": "1",
    }
    python, module = [sys.executable, "-m"], "tests.applications.celery_tasks"

    worker = subprocess.Popen([*python, "celery", "-A", module, "worker", "-c1"], env=environment)
    try:
        output = deployment.run_through_failover([*python, module, str(MANY)], env=environment)
    finally:
        worker.terminate()
        worker.wait(30)

    assert [2 * number for number in range(MANY)] == json.loads(output)


def test_a_monitor_such_as_flower_gets_the_events_of_celerys_tasks(deployment):
    deployment.create_user("Flower")
    (url,) = recipes.tls_settings("Celery", deployment.port)
    app, events = Celery(broker=url, set_as_current=False), []
    app.conf.broker_transport_options = recipes.to_dict(recipes.prefix_setting("Flower"))

    with app, app.connection() as connection, app.events.default_dispatcher() as dispatcher:
        receiver = app.events.Receiver(connection, handlers={"*": events.append})
        receiver.on_iteration = lambda: dispatcher.send("task-succeeded", uuid="a task")
        for _ in receiver.itercapture(limit=30, wakeup=False):  # each waits for up to a second
            receiver.should_stop = bool(events)

    assert "task-succeeded" == events[0]["type"]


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


def test_rq_does_every_job(deployment):
    deployment.create_user("RQ")
    with connect_as_user(deployment) as client:
        queue = Queue(connection=client)
        jobs = []
        for number in steps_through_failover(deployment):
            jobs.append(queue.enqueue(double, number))
            if number % 10 == 9:
                SimpleWorker([queue], connection=client).work(burst=True)

        assert [2 * number for number in range(MANY)] == [job.return_value() for job in jobs]


@pytest.fixture
def django_caches(deployment):
    """Django's own cache as the manual configures it, and django-redis's with the same options."""
    location, login, _ = recipes.tls_settings("Django", deployment.port)
    common = recipes.to_dict(location) | recipes.to_dict(recipes.prefix_setting("Django"))
    options = recipes.OPTIONS | recipes.to_dict(login) | {"password": recipes.USER_PASSWORD}
    django_settings.configure(
        CACHES={
            "default": {
                **common,
                "BACKEND": "django.core.cache.backends.redis.RedisCache",
                "OPTIONS": options,
            },
            "other": {
                **common,
                "BACKEND": "django_redis.cache.RedisCache",
                "OPTIONS": {"CONNECTION_POOL_KWARGS": options},
            },
        },
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    return importlib.import_module("django.core.cache").caches


def test_django_keeps_counts_sessions_and_locks(deployment, django_caches):
    deployment.create_user("Django")
    sessions = importlib.import_module("django.contrib.sessions.backends.cache")
    session = sessions.SessionStore()
    for name in django_caches:
        django_caches[name].set(name, 0)

    for number in steps_through_failover(deployment):
        for name in django_caches:
            assert number + 1 == django_caches[name].incr(name)
        with django_caches["other"].lock("guard", timeout=30):
            session["number"] = number
            session.save()
        assert number == sessions.SessionStore(session.session_key)["number"]


def test_letos_client_leads_and_takes_locks(deployment):
    deployment.create_user("Leto's locks")
    prefix, tokens = recipes.prefix_setting("Leto's locks"), []
    addresses = [f"127.0.0.1:{node.port}" for node in reversed(deployment.nodes)]

    with (
        connect_blocking(addresses, name="one", **recipes.login_options("Leto's client")) as client,
        client.lead(f"{prefix}nightly", ttl_s=60),
    ):
        for _ in steps_through_failover(deployment):
            with client.lock(f"{prefix}stock") as token:
                tokens.append(token)
        assert "one" == client.leader(f"{prefix}nightly")

    assert sorted(set(tokens)) == tokens


def test_a_sentinel_client_follows_the_leader(deployment):
    deployment.create_user()
    client = recipes.connect_through_sentinel_with_tls([node.port for node in deployment.nodes])

    for number in steps_through_failover(deployment):
        client.sadd("shop:numbers", number)

    assert MANY == client.scard("shop:numbers")


def test_the_guides_user_sees_the_names_of_other_tenants_but_changes_nothing(deployment):
    deployment.create_user()
    deployment.execute(deployment.nodes[0], "SET", "other:key", 1)

    with connect_as_user(deployment) as client:
        assert [b"other:key"] == list(client.scan_iter("other:*"))
        for command in ("GET other:key", "FLUSHDB", "FUNCTION FLUSH", "FUNCTION LOAD REPLACE code"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*command.split())


def hit(limiter, name):
    try:
        return limiter.hit(parse("30/hour"), name)
    except redis.exceptions.ClusterDownError:  # a script that was lost with its leader: not applied
        return limiter.hit(parse("30/hour"), name)


def test_limits_lets_as_many_through_as_it_says(cluster):
    with cluster.dying_leader() as port:
        store = storage.storage_from_string(f"redis://127.0.0.1:{port}/5")
        for strategy in (
            strategies.FixedWindowRateLimiter,
            strategies.MovingWindowRateLimiter,
        ):
            limiter = strategy(store)
            let_through = [hit(limiter, strategy.__name__) for _ in steps()]

            assert [True] * 30 + [False] * (MANY - 30) == let_through
