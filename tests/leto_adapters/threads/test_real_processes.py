"""Ctrl-C, alarms, forks and `close` in real processes, with both libraries."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.support.real_nodes import free_ports, start

pytestmark = pytest.mark.extended

OBJECT = """
from leto_adapters.replicated import Machine, Queue, replicate_blocking

class App(Machine, effects=True):
    jobs: Queue[str]

@contextmanager
def opened():
    with replicate_blocking(App(), name="a", directory="a", **{options}) as app:
        yield app, app.jobs
"""
CLIENT = """
from leto_adapters.client import connect_blocking

@contextmanager
def opened():
    with connect_blocking("127.0.0.1:{port}") as cluster:
        yield cluster, cluster.queue(os.getcwd(), str)  # the tests share a server
"""
IMPORTS = """
import os, signal, sys, threading, time
from contextlib import contextmanager, suppress
"""

CTRL_C = """
try:
    with opened() as (app, jobs):
        jobs.put("mail")
        with app.lead("interrupted", ttl_s=3600), jobs.job(ttl_s=3600):
            print("working", flush=True)
            while True:  # Python can begin a sleep although a signal is pending
                time.sleep(0.1)
except KeyboardInterrupt:
    with opened() as (app, jobs), app.lead("interrupted"), jobs.job() as job:
        print(job.item)
"""
CLOSE = """
def wait(context):
    try:
        with context:
            pass
    except Exception as error:
        errors.append(str(error))

def hold(context, work):
    with context:
        entered.wait()
        work()

errors, entered, closed = [], threading.Barrier(3), threading.Event()
with opened() as (app, jobs):
    busy, attentive = app.lead("busy", ttl_s=3600), app.lead("attentive", ttl_s=3600)
    threads = [
        threading.Thread(target=hold, args=[busy, closed.wait]),
        threading.Thread(target=hold, args=[attentive, attentive.wait_until_lost]),
    ]
    for thread in threads:
        thread.start()
    entered.wait()
    for context in (busy, *(jobs.job() for _ in range(8))):
        threads.append(threading.Thread(target=wait, args=[context]))
        threads[-1].start()
    time.sleep(0.2)
closed.set()
for thread in threads:
    thread.join()
print(sum("closed" in error for error in errors), "waits have ended")
with opened() as (app, jobs), app.lead("attentive"):
    print("the busy thread's lease is kept:", app.leader("busy") is not None)
"""
ALARM = """
def give_up(*_):
    raise TimeoutError

def hold():
    with app.lock("stock", ttl_s=3600):
        entered.set()
        gave_up.wait()

entered, gave_up = threading.Event(), threading.Event()
with opened() as (app, jobs):
    threading.Thread(target=hold).start()
    entered.wait()
    signal.signal(signal.SIGALRM, give_up)
    with suppress(TimeoutError):
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        with app.lock("stock", ttl_s=3600):
            print("two holders")
    gave_up.set()
    with app.lock("stock"):
        print("the lock is free")
"""
FORK = """
with opened() as (app, jobs), (lock := app.lock("forked", ttl_s=2)):
    if not (child := os.fork()):
        assert not lock.is_held
        assert lock.wait_until_lost()
        with opened() as (_, own_jobs):
            own_jobs.length()
        sys.exit(7)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
    os._exit(0)
"""
INHERITED_CALLS = """
def report(call):
    try:
        print(call(), flush=True)
    except Exception as error:
        print(type(error).__name__, flush=True)

with opened() as (app, jobs):
    jobs.put("first")
    if not (child := os.fork()):
        signal.alarm(30)
        report(lambda: jobs.put("the child's"))
        report(lambda: jobs.length() if hasattr(jobs, "length") else app.read(repr))
        report(app.lock("inherited").__enter__)
        sys.exit()
    os.waitpid(child, 0)
    jobs.put("second")
    with jobs.job() as first, jobs.job() as second:
        print(first.item, second.item)
"""
INHERITED_COROUTINES = """
import asyncio
from leto_adapters.replicated import Refused

async def is_refused(call):
    try:
        await asyncio.wait_for(call, 10)
    except Exception as error:
        return isinstance(error, Refused)

with opened() as (app, jobs):
    jobs.put("first")
    app, jobs = app._target, jobs._target  # as a program with asyncio has them
    if not (child := os.fork()):
        is_client = hasattr(jobs, "length")
        calls = [jobs.length(), jobs.put("mail")] if is_client else [
            app.read(repr), app.until(repr), app.node.wait_for_change()
        ]
        print(all(asyncio.run(is_refused(call)) for call in calls), flush=True)
        os._exit(0)
    os.waitpid(child, 0)
"""
SURVIVING_CHILD = """
with opened() as (app, jobs):
    jobs.put("mail")
    if not os.fork():
        print(os.getpid(), flush=True)
    time.sleep(600)
"""
RESTART = """
with opened() as (app, jobs), jobs.job() as job:
    print(job.item)
"""


@pytest.fixture(scope="module")
def server(new_node):
    start(node := new_node("id1"))
    return node


@pytest.fixture(params=["object", "client"])
def running(request, tmp_path):
    """Return a context manager that runs a program with one of the libraries."""
    if request.param == "client":
        library = CLIENT.format(port=request.getfixturevalue("server").port)
    else:
        options = {"address": f"127.0.0.1:{free_ports(1)[0]}"}
        library = OBJECT.format(options=options | {"shared_by_workers": request.param == "workers"})

    @contextmanager
    def run(program, exit_code=0):
        command = [sys.executable, "-c", IMPORTS + library + program]
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process
                assert exit_code == process.wait()
            finally:
                process.kill()

    return run


def test_ctrl_c_in_a_block_releases_its_leases(running):
    with running(CTRL_C) as process:
        assert "working\n" == process.stdout.readline()

        process.send_signal(signal.SIGINT)

        assert "mail\n" == process.stdout.read()


def test_closing_ends_each_thread_and_hands_on_no_lease_that_is_in_use(running):
    with running(CLOSE) as process:
        lines = process.stdout.read().splitlines()

    assert ["9 waits have ended", "the busy thread's lease is kept: True"] == lines


@pytest.mark.parametrize("running", ["client"], indirect=True)
def test_a_wait_that_an_alarm_has_ended_does_not_take_the_lock_later(running):
    with running(ALARM) as process:
        assert "the lock is free\n" == process.stdout.read()


@pytest.mark.parametrize("running", ["client"], indirect=True)
def test_a_child_that_is_forked_in_a_block_can_connect_and_exit(running):
    with running(FORK) as process:
        assert "7\n" == process.stdout.read()


def test_the_calls_of_a_forked_child_are_refused_and_its_exit_leaves_the_parent_working(running):
    with running(INHERITED_CALLS) as process:
        assert [*["Refused"] * 3, "first second"] == process.stdout.read().splitlines()


def test_the_coroutines_of_a_forked_child_are_refused(running):
    with running(INHERITED_COROUTINES) as process:
        assert "True\n" == process.stdout.read()


@pytest.mark.parametrize("running", ["object", "workers"], indirect=True)
def test_a_killed_program_restarts_although_its_forked_child_lives_on(running):
    with running(SURVIVING_CHILD, -signal.SIGKILL) as process:
        child = int(process.stdout.readline())
        process.kill()

    try:
        with running("signal.alarm(60)" + RESTART) as process:
            assert "mail\n" == process.stdout.read()
    finally:
        os.kill(child, signal.SIGKILL)
