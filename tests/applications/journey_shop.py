"""The application of `test_journey.py`, with the client settings of "Connect an application".

Its arguments are a role, a node's host, and the hash tag of all its keys. A producer stores
numbered orders, and queues a job for each. It and the worker record their progress in files.
"""

import sys
import time
from contextlib import suppress
from itertools import count
from pathlib import Path

from celery import Celery
from kombu.exceptions import OperationalError
from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from tests.applications.recipes import CELERY_OPTIONS, OPTIONS

ROLE, HOST, TAG = sys.argv[1:]
PASSWORD = Path("/etc/leto/password").read_text("utf-8").strip()
URL = f"rediss://:{PASSWORD}@{HOST}:5379?ssl_ca_certs=/etc/leto/ca.crt&ssl_cert_reqs=required"
ORDERS = f"{{{TAG}}}orders"

client = Redis.from_url(URL, **OPTIONS | {"retry": Retry(ConstantBackoff(0.5), 1200)})
app = Celery(broker=URL)
app.conf.broker_transport_options = {**CELERY_OPTIONS, "global_keyprefix": f"{{{TAG}}}"}


def record(name, number):
    with Path(f"{TAG}.{name}").open("a", encoding="utf-8") as file:
        file.write(f"{number}\n")


@app.task(name="ship")
def ship(number):
    record("shipped", number)


def produce():
    for number in count():
        client.sadd(ORDERS, number)
        record("stored", number)
        with suppress(OperationalError):  # Celery's error for any broker that is down
            ship.delay(number)
        time.sleep(2)


if ROLE == "producer":
    produce()
else:
    app.worker_main(["worker", "--concurrency=1"])
