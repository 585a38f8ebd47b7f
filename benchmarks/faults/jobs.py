"""The producers and workers for Celery and RQ that `queues` starts.

Usage: `python -m benchmarks.faults.jobs celery worker PORT LOG [--FAULT]`. Each prints a line of
JSON for every job that is added or finished, and for every warning or error. The producer reads the
worker's log to keep the backlog short. With `--slow` or `--restarted`, RQ's client has the setting
that the manual gives for that fault; Celery needs none.
"""

import json
import logging
import signal
import sys
import time
import warnings
from pathlib import Path

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from benchmarks.support.client import HOST

EVERY_S = 0.25
AHEAD_MAX = 10


def say(**what):
    """Print a JSON record for `queues` to read."""
    print(json.dumps(what), flush=True)  # noqa: T201 - `queues` reads stdout


def do(number):
    """Run a job, which only reports its number."""
    say(done=number)


class _Errors(logging.Handler):
    def emit(self, record):
        cause = f" {record.exc_info[1]!r}" if record.exc_info else ""
        say(error=f"{record.name}: {record.getMessage()}"[:300] + cause)


def _celery(port):
    from celery import Celery  # noqa: PLC0415 - import only the library in use, to start faster

    app = Celery("jobs", broker=f"redis://{HOST}:{port}/0", backend=f"redis://{HOST}:{port}/1")
    app.conf.update(worker_hijack_root_logger=False, worker_redirect_stdouts=False)
    task = app.task(name="do")(do)
    return task.delay, lambda: app.worker_main(["--quiet", "worker", "--pool", "solo"])


def _rq(port):
    from rq import Queue, SimpleWorker  # noqa: PLC0415

    options = {}
    if "--slow" in sys.argv:
        options["socket_timeout"] = None
    if "--restarted" in sys.argv:
        options["retry"] = Retry(ConstantBackoff(0.5), 120)
    connection = redis.Redis(HOST, port, db=2, **options)
    queue = Queue(connection=connection)
    return (
        lambda number: queue.enqueue("benchmarks.faults.jobs.do", number),
        lambda: SimpleWorker([queue], connection=connection).work(logging_level="WARNING"),
    )


def _produce(add, worker_log):
    received_signals = []  # not an event, because a signal handler must not take a lock
    signal.signal(signal.SIGTERM, lambda received, _: received_signals.append(received))
    number = 0
    while not received_signals:
        time.sleep(EVERY_S)
        if number - worker_log.read_bytes().count(b"done") >= AHEAD_MAX:
            continue
        number += 1
        try:
            add(number)
        except Exception as error:  # noqa: BLE001 - report any error that an application would see
            say(error=f"{type(error).__name__}: {error}")
        else:
            say(added=number)


def main():
    """Run a producer or a worker."""
    application, role, port, worker_log = sys.argv[1:5]
    warnings.simplefilter("ignore")  # Celery warns about running as root
    logging.basicConfig(level=logging.WARNING, handlers=[_Errors()])
    add, work = {"celery": _celery, "rq": _rq}[application](int(port))
    if role == "worker":
        work()
    else:
        _produce(add, Path(worker_log))


if __name__ == "__main__":
    main()
