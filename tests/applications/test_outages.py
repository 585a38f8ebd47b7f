"""With the job queue settings, busy and idle workers survive a cluster without a leader."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import redis
import rq

from leto.resp import OK
from leto_adapters.processes import wait_until
from tests.applications.outage_workers import celery_app, connect
from tests.support.real_nodes import start

pytestmark = pytest.mark.thorough

HERE = Path(__file__).parent
FLAGS = (
    "-standalone=yes",
    "-overload-policy=wait",
    "-leader-wait=6s",
    "-secret=only for this test",
)
PASSWORD = "only-a-test"
SPLIT_SLOTS = {"proxy": "16383", "beside the queues": "1"}
OUTAGES_S = (5, 15, 45)
BACKLOG = 30  # jobs, which keep a worker busy for six seconds
PREFETCH = 4  # Celery's default
RESUME_WITHIN_S = 150  # BullMQ repeats an interrupted job after about a minute


class Worker:
    """A worker process with a queue of its own, and the jobs that the queue has acknowledged."""

    def __init__(self, name, url, directory):
        self.name, self.url, self.jobs = f"{type(self).__name__}-{name}", url, []
        self.log = directory / f"{self.name}.log"
        variables = {"LETO": url, "C_FORCE_ROOT": "1", "PYTHONPATH": str(HERE.parents[1])}
        self.options = {"cwd": HERE, "env": os.environ | variables}

    def __enter__(self):
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                self.command(), stdout=log, stderr=log, process_group=0, **self.options
            )
        return self

    def __exit__(self, *_):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def add_jobs(self, count):
        paths = [f"{self.log}.{len(self.jobs) + number}" for number in range(count)]
        self.enqueue(paths)
        self.jobs += paths

    def undone_jobs(self):
        return {path for path in self.jobs if not Path(path).exists()}

    def interrupted_jobs(self):
        """Return the jobs that this worker would not run soon after a crash of Redis either."""
        return set()

    def note_outage(self):
        """Be called while no majority runs."""

    def assert_works(self):
        """Assert that the worker does a new job, and that no earlier one is lost."""
        self.add_jobs(1)

        def missing_jobs():
            assert self.process.poll() is None, self.log.read_text()
            time.sleep(0.3)
            return self.undone_jobs() - (self.interrupted_jobs() - {self.jobs[-1]})

        assert wait_until(lambda: not missing_jobs(), RESUME_WITHIN_S), missing_jobs()


class Celery(Worker):
    popped_in_doubt = ()

    def command(self):
        return [sys.executable, "outage_workers.py", "celery", self.name]

    def enqueue(self, paths):
        with celery_app(self.url) as app, app.connection_for_write() as connection:
            for path in paths:
                app.send_task("create_file", [path], queue=self.name, connection=connection)

    def note_outage(self):
        """Remember the next job of the queue, because a pop may be waiting for its reply."""
        interrupted = self.interrupted_jobs()
        self.popped_in_doubt += tuple(path for path in self.jobs if path not in interrupted)[:1]

    def interrupted_jobs(self):
        """Return the jobs that the worker has received, or was popping when an outage began.

        It repeats them after the visibility timeout, or loses one if it could not store it.
        """
        received = {path for path in self.jobs if Path(f"{path}.delivered").exists()}
        return received.union(self.popped_in_doubt)


class CeleryForShards(Celery):
    def command(self):
        return [sys.executable, "outage_workers.py", "celery-for-shards", self.name]


class Rq(Worker):
    def command(self):
        return [sys.executable, "outage_workers.py", "rq", self.name]

    def enqueue(self, paths):
        with connect(self.url) as client:
            jobs = [rq.Queue.prepare_data("outage_workers.create_file", [path]) for path in paths]
            rq.Queue(self.name, connection=client).enqueue_many(jobs)

    def interrupted_jobs(self):
        """Return the jobs whose move has lost its reply. RQ later lists them as failed."""
        with connect(self.url) as client:
            queue = rq.Queue(self.name, connection=client)
            return {
                queue.fetch_job(each).args[0] for each in queue.intermediate_queue.get_job_ids()
            }


class BullMq(Worker):
    def command(self):
        return ["node", "outage_workers.mjs", self.name]

    def enqueue(self, paths):
        subprocess.run([*self.command(), *paths], check=True, timeout=60, **self.options)


def url_of(node):
    return f"redis://:{PASSWORD}@127.0.0.1:{node.port}"


def make_leader(node):
    def is_leading():
        with connect(url_of(node)) as client, suppress(redis.ResponseError):
            return client.execute_command("RAFT", "TRANSFER", node.name)

    assert wait_until(is_leading, timeout_s=60)


@contextmanager
def outage(frozen, url):
    for node in frozen:
        node.signal(signal.SIGSTOP)
    yield
    for node in frozen:
        node.signal(signal.SIGCONT)
    with connect(url) as client:
        client.set("is back", 1)


@pytest.fixture
def nodes(new_node, place):
    """Three voters with a password. With shards, a fourth node is a shard of its own.

    At a proxy, that shard has one unused slot. Beside the queues, it has all slots but one.
    """
    nodes = [new_node("id1", *FLAGS)]
    address = f"127.0.0.1:{nodes[0].port}"
    names = ["id2", "id3", "id4"] if place in SPLIT_SLOTS else ["id2", "id3"]
    nodes += [new_node(name, *FLAGS, "-join", address) for name in names]
    for node in nodes:
        start(node)
    if place in SPLIT_SLOTS:
        split = ["split", "id4", "--slot", SPLIT_SLOTS[place], "--address", address]
        subprocess.run([Path(sys.executable).with_name("leto"), *split], check=True, input="")
    assert OK == nodes[0].execute("CONFIG", "SET", "requirepass", PASSWORD)
    yield nodes
    for node in nodes:
        node.kill()


@pytest.mark.usefixtures("node_js")
@pytest.mark.parametrize("place", ["follower", "leader", *SPLIT_SLOTS])
def test_workers_survive_outages_and_lose_no_job(nodes, place, tmp_path):
    node_of_workers = nodes[3 if place == "proxy" else 2]
    url = url_of(node_of_workers)
    # RQ needs one shard.
    kinds = (BullMq, CeleryForShards) if place in SPLIT_SLOTS else (BullMq, Celery, Rq)
    with ExitStack() as stack:
        busy = [stack.enter_context(kind("busy", url, tmp_path)) for kind in kinds]
        idle = [stack.enter_context(kind("idle", url, tmp_path)) for kind in kinds]
        for worker in busy + idle:
            worker.assert_works()

        for outage_s in OUTAGES_S:
            make_leader(nodes[2] if place == "leader" else nodes[0])
            for worker in busy:
                worker.add_jobs(BACKLOG)
            time.sleep(0.5)
            with outage(nodes[:2], url):
                time.sleep(outage_s)
                for worker in busy:
                    worker.note_outage()

            for worker in busy + idle:
                worker.assert_works()

    assert "closing connections that cannot be served" in node_of_workers.log.read_text()


@pytest.mark.parametrize("place", ["proxy"])
def test_celery_resumes_if_an_outage_of_another_shard_begins_during_a_job(nodes, tmp_path):
    """Only its acknowledgements fail, because it has prefetched as many jobs as it may."""
    url = url_of(nodes[3])
    with CeleryForShards("busy", url, tmp_path) as worker, connect(url) as client:
        (hold := Path(f"{worker.log}.0.hold")).touch()
        worker.add_jobs(BACKLOG)
        assert wait_until(Path(f"{worker.jobs[PREFETCH]}.delivered").exists, RESUME_WITHIN_S)
        assert wait_until(lambda: client.hlen("{celery}unacked") == PREFETCH, RESUME_WITHIN_S)

        with outage(nodes[:2], url):
            hold.unlink()
            time.sleep(20)

        worker.assert_works()
