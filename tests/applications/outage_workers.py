"""Celery and RQ with the manual's settings: `python outage_workers.py LIBRARY QUEUE` is a worker.

A job creates the file that it is given. The environment variable LETO has the node's URL.
"""

import json
import os
import sys
import time
from pathlib import Path

import redis
import rq
from celery import Celery
from kombu.transport.redis import QoS

from tests.applications.recipes import CELERY_OPTIONS, OPTIONS

SHARDS_GUIDE = Path(__file__).parents[2] / "docs/how-to/use-a-sharded-cluster.md"


def create_file(path):
    while Path(f"{path}.hold").exists():
        time.sleep(0.05)
    time.sleep(0.2)
    Path(path).touch()


def celery_app(url):
    app = Celery(broker=url, set_as_current=False)
    app.conf.broker_transport_options = {
        **CELERY_OPTIONS,
        "global_keyprefix": "{celery}",
    }  # for shards
    app.task(name="create_file")(create_file)
    return app


def record_deliveries():
    """Create a file for each job that Celery has popped, before it stores the job as unacked."""
    store = QoS.append

    def record_and_store(qos, message, delivery_tag):
        if message.headers.get("task"):
            Path(f"{json.loads(message.body)[0][0]}.delivered").touch()
        store(qos, message, delivery_tag)

    QoS.append = record_and_store


def connect(url):
    return redis.Redis.from_url(url, **OPTIONS)


if __name__ == "__main__":
    library, queue = sys.argv[1:]
    if library.startswith("celery"):
        record_deliveries()
        if library == "celery-for-shards":
            exec(SHARDS_GUIDE.read_text().split("# celery_retry.py")[1].split("```")[0], {})
        celery_app(os.environ["LETO"]).worker_main(["worker", "-c1", "-Q", queue, "-n", queue])
    else:
        rq.Worker([queue], connection=connect(os.environ["LETO"])).work()
