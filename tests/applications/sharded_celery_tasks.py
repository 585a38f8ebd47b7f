"""A Celery program with the settings that the manual gives for a sharded cluster."""

import os

from celery import Celery, chord

ADDRESS = os.environ["LETO"]
app = Celery("sharded_celery_tasks", broker=ADDRESS, backend=ADDRESS)
app.conf.broker_transport_options = {"global_keyprefix": "{celery}"}
app.conf.result_backend_transport_options = {"global_keyprefix": "{celery}"}


@app.task(name="double")
def double(number):
    return 2 * number


@app.task(name="add_up")
def add_up(numbers):
    return sum(numbers)


if __name__ == "__main__":
    result = chord(double.s(number) for number in range(10))(add_up.s())
    print(result.get(timeout=60))  # noqa: T201 - the test reads it
