"""What the Celery worker of the tests runs, and the program that asks it to.

LETO has the URL of the broker and of the results. Like any program with tasks that may be
repeated, it asks again for a result that does not come: what a worker has just been given when a
server dies is lost, with Redis too.
"""

import json
import os
import sys
import time

from celery import Celery

from tests.applications import recipes

PATIENCE_S = 10
ADDRESS = os.environ["LETO"]
PREFIX = recipes.to_dict(recipes.prefix_setting("Celery"))
app = Celery("celery_tasks", broker=ADDRESS, backend=ADDRESS)
app.conf.broker_transport_options = recipes.CELERY_OPTIONS | PREFIX
app.conf.result_backend_transport_options = PREFIX


@app.task(name="double")
def double(number):
    return 2 * number


def result_of(number, asked):
    while True:
        give_up_at = time.monotonic() + PATIENCE_S
        while time.monotonic() < give_up_at:
            if asked.ready():
                return asked.result
            time.sleep(0.05)
        asked = double.delay(number)


if __name__ == "__main__":
    count, results = int(sys.argv[1]), []
    assert any(app.control.ping(limit=1) for _ in range(60)), "the worker does not answer"
    for number in range(count):
        if number == count // 2:
            print("halfway", flush=True)  # noqa: T201 - the test reads it
        results.append(double.delay(number))
        time.sleep(0.05)
    print(json.dumps([result_of(number, asked) for number, asked in enumerate(results)]))  # noqa: T201 - the test reads it
