"""The Python clients of `test_dead_machines.py`. Pass a role, and a host or `sentinel`.

A client touches the file with its name whenever it has done some work. The busy ones always work,
and the idle ones only while the file `wake` exists.
"""

import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import rq
from celery import Celery
from redis import Redis

from tests.applications.recipes import CELERY_OPTIONS, OPTIONS, connect_through_sentinel

ROLE, HOST, *ARGUMENTS = sys.argv[1:]


def connect():
    if HOST == "sentinel":
        return connect_through_sentinel()
    return Redis(HOST, 6379, **OPTIONS)


def create_app():
    addresses = [f"10.0.0.{n}:5379" for n in (1, 2, 3)] if HOST == "sentinel" else [f"{HOST}:6379"]
    urls = [f"redis://:{OPTIONS['password']}@{address}" for address in addresses]
    app = Celery(broker=";".join(urls), set_as_current=False)
    app.conf.broker_transport_options = CELERY_OPTIONS
    app.task(name="touch")(touch)
    return app


def touch(name):
    Path(name).touch()


def repeat(mode, work):
    def run():
        while True:
            if mode == "busy" or Path("wake").exists():
                work()
            time.sleep(0.5)

    threading.Thread(target=run).start()


def produce(mode):
    writer, publisher, app = connect(), connect(), create_app()
    queue = rq.Queue(mode, connection=connect())

    def send_task():
        with suppress(Exception):  # the guide says to try again
            app.send_task("touch", [f"celery-{mode}"], queue=mode)

    def subscribe():
        subscriber = connect().pubsub(ignore_subscribe_messages=True)
        subscriber.subscribe(mode)
        for _ in subscriber.listen():
            touch(f"subscriber-{mode}")

    threading.Thread(target=subscribe).start()
    repeat(mode, lambda: writer.incr("count") and touch(f"redis-py-{mode}"))
    repeat(mode, lambda: publisher.publish(mode, ""))
    repeat(mode, lambda: queue.enqueue("os.system", f"touch rq-{mode}"))
    repeat(mode, send_task)


def count_while_held(name, count, options):
    """Send a pipeline of INCR while writes are paused, and store its last reply in a file."""
    client, key = Redis(HOST, 5379, **options), name.ljust(4_000)
    client.ping()
    touch(name)
    while not Path("wake").exists():
        time.sleep(0.1)
    pipeline = client.pipeline(transaction=False)
    for _ in range(count):
        pipeline.incr(key)
    Path(name).write_text(str(pipeline.execute()[-1]), "utf-8")


match ROLE:
    case "producers":
        produce("busy")
        produce("idle")
    case "rq":
        rq.Worker(ARGUMENTS, connection=connect()).work()
    case "celery":
        flags = ["--without-mingle", "-c1", "-Q", *ARGUMENTS, "-n", *ARGUMENTS]
        create_app().worker_main(["worker", *flags])
    case "one-command" | "pipeline":
        count_while_held(ROLE, int(*ARGUMENTS), OPTIONS)
    case "bulk-pipeline":
        del OPTIONS["socket_keepalive_options"][socket.TCP_USER_TIMEOUT]
        count_while_held(ROLE, int(*ARGUMENTS), OPTIONS)
