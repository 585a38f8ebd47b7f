"""The site's queries as a task of Celery, whose broker is a directory."""

import os
from importlib import import_module
from pathlib import Path

from celery import Celery

app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {
    "data_folder_in": "queue",
    "data_folder_out": "queue",
    "polling_interval": 0.1,
}
app.conf.worker_enable_remote_control = False


@app.task(name="run_queries")
def run_queries():
    import_module("views").run_queries()
    if Path(f"recycle-{os.getpid()}").exists():
        os._exit(0)
