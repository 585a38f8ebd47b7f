"""Check that job queues run every job through failovers, restarts and a slow transaction.

Three nodes run with `-writes forward`. A producer at one follower adds up to four jobs a second,
and a worker at the other runs them, both with default settings. The leader is killed, frozen or
replaced, and then made leader again for the next round. The report shows how many jobs never ran,
and all errors that either program logged. Bull, bee-queue and BullMQ need `npm ci --prefix
tests/applications`.

With `--fault restarted`, all nodes are stopped and started one after the other, so errors about
lost connections are expected. With `--fault slow`, another client sends a transaction that takes
ten seconds. For these two, nodes and clients have the settings that the manual gives.
"""

import contextlib
import json
import re
import shutil
import signal
import sys
import time
from collections import Counter
from pathlib import Path

import attrs

from benchmarks.faults.clients import FAULTS as LEADER_FAULTS
from benchmarks.support.client import Client
from benchmarks.support.cluster import READY_WITHIN_S, scratch_directory, three_nodes
from benchmarks.support.processes import Failure, Program, wait_until
from benchmarks.support.report import parser, run, table

WITHIN_S = 3600
CALM_S = 1.0  # before each fault
LAST_JOBS_WITHIN_S = 90.0  # only a few jobs remain by then
HERE = Path(__file__).parent
NODE_MODULES = HERE.parents[1] / "tests" / "applications" / "node_modules"
PYTHON = ("celery", "rq")
NODE = ("bull", "bee-queue", "bullmq")
SLOW_S = 10.0
LIST_LENGTH = 100_000
CONNECTION_ERRORS = re.compile("connect|ECONN|EPIPE|loading|Retry|Traceback|^\\s", re.IGNORECASE)


def restart_all(cluster):
    """Stop and start each node in turn."""
    for node in cluster.nodes:
        node.program.stop()
        node.program.start()
        cluster.wait_ready()
        time.sleep(CALM_S)


def run_slow_transaction(cluster):
    """Keep all nodes busy for about `SLOW_S` with one transaction."""
    scan = ("LREM", "long list", 0, "x" * 36)
    with Client(cluster.leader.port, timeout_s=WITHIN_S) as client:
        client.call("DEL", "long list")
        for start in range(0, LIST_LENGTH, 2_000):
            client.call("RPUSH", "long list", *[f"{n:036}" for n in range(start, start + 2_000)])
        started_s = time.monotonic()
        client.call_many([scan] * 50)
        count = int(SLOW_S * 50 / (time.monotonic() - started_s))
        client.call_many([("MULTI",), *[scan] * count, ("EXEC",)])


FAULTS = {**LEADER_FAULTS, "restarted": restart_all, "slow": run_slow_transaction}


@attrs.frozen(kw_only=True)
class Work:
    """The job counts and errors of one application."""

    added: int
    lost: int
    repeated: int
    errors: Counter


@attrs.frozen(kw_only=True)
class Report:
    """The results of all applications under one kind of fault."""

    fault: str
    times: int
    work: dict[str, Work]

    @property
    def violations(self):
        """The lost jobs, and the logged errors apart from connections that a restart has closed."""
        lost = [f"{name}: {one.lost} jobs are lost" for name, one in self.work.items() if one.lost]
        errors = [
            f"{name}: {count} x {text}"
            for name, one in self.work.items()
            for text, count in one.errors.items()
            if not (self.fault == "restarted" and CONNECTION_ERRORS.search(text))
        ]
        return lost + errors

    def lines(self):
        """Format a row for each application."""
        rows = [
            (name, str(one.added), str(one.lost), str(one.repeated), str(one.errors.total()))
            for name, one in self.work.items()
        ]
        return table((f"{self.fault} {self.times} times", "added", "lost", "twice", "errors"), rows)


def command(application, role, port, worker_log, *, fault):
    """Return the command line of a producer or worker, with the manual's settings for a fault."""
    if application in PYTHON:
        return [
            sys.executable,
            "-m",
            "benchmarks.faults.jobs",
            application,
            role,
            str(port),
            str(worker_log),
            f"--{fault}",
        ]
    node = shutil.which("node")
    if node is None or not (NODE_MODULES / application).is_dir():
        raise Failure(f"{application} needs node, and `npm ci --prefix tests/applications`")
    return [
        node,
        str(HERE / "jobs.js"),
        str(NODE_MODULES),
        application,
        role,
        str(port),
        str(worker_log),
    ]


def measure(parent, applications, *, fault, times):
    """Run the applications while the fault is injected `times` times."""
    waits = fault == "slow"
    flags = ["-writes", "forward", *["-overload-policy", "wait"] * waits]
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, *flags) as cluster,
        contextlib.ExitStack() as programs,
    ):
        victim = cluster.leader
        at, to = (node.port for node in cluster.nodes if node is not victim)
        halves = {}
        for name in applications:
            halves[name] = producer, worker = [
                Program(
                    name=f"{name} {role}",
                    command=command(name, role, port, scratch / f"{name}.worker", fault=fault),
                    log=scratch / f"{name}.{role}",
                )
                for role, port in (("producer", at), ("worker", to))
            ]
            for program in (worker, producer):
                program.start()
                programs.callback(program.kill)
        for name, (_, worker) in halves.items():
            wait_until(f"{name} works", lambda w=worker: said(w, "done"), timeout_s=READY_WITHIN_S)
        for _ in range(times):
            lead(cluster, victim)
            time.sleep(CALM_S)
            FAULTS[fault](cluster)
            cluster.wait_ready()
        time.sleep(CALM_S)
        for producer, worker in halves.values():
            producer.check_alive()
            worker.check_alive()
            producer.process.send_signal(signal.SIGTERM)  # stop adding jobs
        for producer, _ in halves.values():
            producer.process.wait(READY_WITHIN_S)
        with contextlib.suppress(Failure):  # the report counts the missing jobs
            wait_until(
                "all jobs",
                lambda: not any(map(missing, halves.values())),
                timeout_s=LAST_JOBS_WITHIN_S,
            )
        return Report(
            fault=fault, times=times, work={name: judged(*both) for name, both in halves.items()}
        )


def lead(cluster, node):
    """Transfer leadership to this node, and wait until it leads."""

    def does_lead():
        if node.leads:
            return True
        cluster.leader.execute("RAFT", "TRANSFER", node.name)
        return False

    wait_until(f"{node.name} leads", does_lead, timeout_s=READY_WITHIN_S)


def said(program, word):
    """Return the values of the field `word` in a program's log; non-JSON lines count as errors."""
    found = []
    for line in program.log.read_text(errors="replace").splitlines():
        try:
            record = json.loads(line)
        except ValueError:
            record = {"error": line}
        if isinstance(record, dict) and word in record:
            found.append(record[word])
    return found


def missing(halves):
    """Return the jobs that were added but have not run."""
    producer, worker = halves
    return set(said(producer, "added")) - set(said(worker, "done"))


def judged(producer, worker):
    """Summarize the logs of a producer and its worker."""
    done = said(worker, "done")
    return Work(
        added=len(said(producer, "added")),
        lost=len(missing((producer, worker))),
        repeated=len(done) - len(set(done)),
        errors=Counter(said(producer, "error") + said(worker, "error")),
    )


def main():
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "applications", nargs="*", metavar="APPLICATION", help=", ".join(PYTHON + NODE)
    )
    flags.add_argument("--fault", choices=FAULTS, default="killed")
    flags.add_argument("--times", type=int, default=10, metavar="N", help="default: 10")
    arguments = flags.parse_args()
    applications = arguments.applications or [*PYTHON, *NODE]
    return run(
        lambda: measure(
            arguments.directory, applications, fault=arguments.fault, times=arguments.times
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
