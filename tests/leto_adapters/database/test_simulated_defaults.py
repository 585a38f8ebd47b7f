"""With only the settings of the guide, no commit has too few copies, and none is written twice."""

import socket
import sqlite3
import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from leto.raft.actions import RoleName
from leto_adapters.database import OutcomeUnknown, Unavailable, connect, start_node
from leto_adapters.database.node import writers
from leto_sim import faults
from leto_sim.hosts import HostWorld
from leto_sim.world.time import SECOND
from tests.leto_adapters.database.test_simulated import PEERS, default_hosting
from tests.leto_adapters.database.test_simulated_groups import wait_until

__all__ = ["default_hosting"]

pytestmark = pytest.mark.extended

HOSTS = ("n1", "n2", "n3")
OUTAGE_S = 20  # more than the default timeout


def seeds(count):
    return [0, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(1, count))]


def settings(**options):
    name = socket.gethostname()
    return {"name": name, "address": f"{name}:7000", "peers": PEERS, "secret": "s"} | options


def open_database(**options):
    return connect("data", isolation_level=None, **settings(**options))


def serve(**options):
    start_node("data", **settings(**options))
    threading.Event().wait()


def simulate(test, names=HOSTS, seed=0):
    HostWorld(names, seed=seed, time_limit_s=200, stalls=False, long_delays=False).run(test)


def leader(w):
    leaders = [node for node in w.raft.nodes if node.status.role is RoleName.LEADER]
    return max(leaders, key=lambda node: node.status.current_term, default=None)


def voters(w):
    node = leader(w)
    members = node.status.configuration.members if node else ()
    return sorted(member.name for member in members if member.is_voter)


@pytest.mark.parametrize("seed", seeds(12))
def test_jobs_that_start_together_with_a_new_cluster_never_vote(seed):
    def test(w):
        for host in w.hosts:
            host.start(serve)

        def has_formed():
            assert set(voters(w)) <= set(HOSTS)
            return len(voters(w)) == 3 and len(leader(w).status.configuration.members) == 5

        wait_until(has_formed, "not all nodes join")
        time.sleep(3)
        assert list(HOSTS) == voters(w)

    simulate(test, (*HOSTS, "job1", "job2"), seed)


@pytest.mark.parametrize("seed", seeds(12))
def test_unlisted_voters_of_release_0_11_that_start_together_leave_three_voters(seed):
    names = (*HOSTS, "n4", "n5")

    def serve_as_unlisted():
        Path("data/joined-as").write_text("visitor")
        serve(peers="n1:7000")

    def test(w):
        for host in w.hosts:
            host.start(lambda: serve(peers=[f"{name}:7000" for name in names]))
        wait_until(lambda: len(voters(w)) == 5, "no start")
        time.sleep(2)
        for host in w.hosts:
            host.kill()

        w.host("n1").start(lambda: serve(peers="n1:7000"))
        for host in w.hosts[1:]:
            host.start(serve_as_unlisted)
        time.sleep(10)

        assert 3 == len(voters(w))
        assert "n1" in voters(w)

    simulate(test, names, seed)


def test_a_job_keeps_writing_while_a_host_that_has_lost_its_disk_fetches_the_database():
    def work():
        with closing(open_database()) as db:
            db.execute("create table t as select randomblob(200000) v")
            while True:
                db.execute("insert into t values ('order')")
                commits.append(voters(world[0]))
                time.sleep(1)

    def test(w):
        world.append(w)
        for name in HOSTS:
            w.host(name).start(serve)
        wait_until(lambda: len(voters(w)) == 3, "no start")
        w.host("job").start(lambda: work())  # noqa: PLW0108
        wait_until(lambda: commits, "the job does not write")

        w.host("n3").kill()
        w.host("n3").erase_disk()
        w.inject(faults.ThrottleLinks(0b0011, 0b0100, 20_000, 60 * SECOND))
        w.host("n3").start(serve)
        wait_until(lambda: len(voters(w)) == 2, "the host is not replaced")
        time.sleep(5)

        assert commits.count(["n1", "n2"]) >= 3

    world, commits = Shared(), Shared()
    simulate(test, (*HOSTS, "job"))


@pytest.mark.parametrize("lists_itself", [True, False])
def test_the_first_commit_waits_until_a_second_host_has_the_imported_file(lists_itself):
    def peers():
        return [f"{name}:7000" for name in HOSTS if lists_itself or name != socket.gethostname()]

    def import_and_write():
        with closing(sqlite3.connect("old.db")) as old:
            old.execute("create table t as select randomblob(200000) v")
        with closing(open_database(initial="old.db", peers=peers(), cluster_timeout=60)) as db:
            db.execute("insert into t values ('order')")
            commits.append(voters(world[0]))
            threading.Event().wait()

    def test(w):
        world.append(w)
        w.inject(faults.ThrottleLinks(0b001, 0b110, 50_000, 60 * SECOND))
        w.host("n1").start(lambda: import_and_write())  # noqa: PLW0108
        for name in HOSTS[1:]:
            w.host(name).start(lambda: serve(peers=peers()))

        wait_until(lambda: commits, "no commit")

        assert len(commits[0]) > 1

    world, commits = Shared(), Shared()
    simulate(test)


class Shared(list):
    def __reduce__(self):
        raise TypeError("the programs share it, instead of getting copies")


def lose_the_majority_at_a_commit(write):
    """Run `write` on the leader. It gets a function that stops the other hosts for a while."""
    is_due, results = Shared(), Shared()

    def test(w):
        def begin_outage():
            is_due.append(True)
            wait_until(lambda: len(is_due) > 1, "no outage")

        def application():
            start_node("data", **settings())
            wait_until(lambda: len(voters(w)) == 3, "no start")
            if leader(w).name == socket.gethostname() and not is_due:
                with closing(open_database()) as db:
                    db.execute("create table t (v)")
                    result = write(begin_outage)
                    wait_until(lambda: len(is_due) > 2, "the outage does not end")
                    results.append((result, db.execute("select v from t").fetchall()))
            threading.Event().wait()

        for host in w.hosts:
            host.start(application)
        wait_until(lambda: is_due, "no transaction")
        others = [host for host in w.hosts if host.name != leader(w).name]
        for host in others:
            host.kill()
        is_due.append(True)
        time.sleep(OUTAGE_S)
        for host in others:
            host.start(serve)
        is_due.append(True)
        wait_until(lambda: results, "no verdict")

    simulate(test)
    return results[0]


def insert_until_committed(begin_outage, **options):
    """Repeat a transaction as one may with a file, and return the classes of its errors."""
    errors = []
    with closing(open_database(**options)) as db:
        while True:
            try:
                with db:
                    db.execute("begin immediate")
                    db.execute("insert into t values ('order')")
                    if not errors:
                        begin_outage()
            except sqlite3.OperationalError as error:
                errors.append(type(error))
            else:
                return errors


def test_a_commit_in_doubt_waits_for_its_verdict_so_that_a_retry_writes_once():
    errors, rows = lose_the_majority_at_a_commit(insert_until_committed)

    assert OutcomeUnknown not in errors
    assert [("order",)] == rows


def test_a_commit_in_doubt_ends_at_a_timeout_that_the_user_has_set():
    errors, _ = lose_the_majority_at_a_commit(
        lambda begin_outage: insert_until_committed(begin_outage, cluster_timeout=15)
    )

    assert OutcomeUnknown is errors[0]


def test_a_transaction_does_not_wait_for_the_verdict_of_an_earlier_one(monkeypatch):
    def write(begin_outage):
        def read_the_page_of_the_first():
            with closing(open_database(timeout=60)) as second:
                try:
                    second.execute("begin immediate")
                    second.execute("select * from t").fetchall()
                except Unavailable as error:
                    errors.append(str(error))

        errors, thread = [], threading.Thread(target=read_the_page_of_the_first)
        with closing(open_database()) as first:
            first.execute("begin immediate")
            first.execute("insert into t values ('order')")
            thread.start()
            time.sleep(0.005)  # so that it has passed its read barrier
            begin_outage()
            first.execute("commit")
        thread.join()
        return errors

    monkeypatch.setattr(writers, "_TENURE_S", 60)  # so that both are in one group

    errors, _ = lose_the_majority_at_a_commit(write)

    assert [
        "the database is unavailable: an earlier transaction has not committed in time"
    ] == errors
