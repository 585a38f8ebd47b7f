"""A month of a site on three hosts, with real processes, and the guides' own code and commands.

After each step, the site must survive the loss of a host, and each port must demand the secret.
"""

import os
import re
import shlex
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.examples.test_database_pages import DOCS, GUIDE, example
from tests.leto_adapters.database.conftest import start_program, wait_for
from tests.support.database_processes import info_of, node_processes
from tests.support.real_nodes import free_ports

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
]

OPERATIONS = (DOCS / "how-to/operate-a-database.md").read_text()
HOSTS = (0, 1, 2)
JOB_MACHINES = (3, 4)
# It runs each line of its input, and answers with "done" or the error.
APPLICATION = f"""
import alembic.command, alembic.config
directory, address, peers, secret_file = sys.argv[1:]
{example(GUIDE, "engine.py")}
def run(sql):
    with engine.begin() as connection:
        connection.exec_driver_sql(sql)
def migrate(location, revision):
    config = alembic.config.Config()
    config.set_main_option("script_location", location)
    config.set_main_option("sqlalchemy.url", url.partition("&secret_file")[0])
    alembic.command.upgrade(config, revision)
for line in sys.stdin:
    try:
        exec(line)
        print("done", flush=True)
    except Exception as error:
        print(repr(error), flush=True)
"""
ENVIRONMENT = """
from alembic import context
from sqlalchemy import create_engine, pool
engine = create_engine(context.config.get_main_option("sqlalchemy.url"), poolclass=pool.NullPool)
with engine.connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""
REVISION = """
from alembic import op
revision, down_revision = {!r}, {!r}
def upgrade():
    op.execute({!r})
"""


class Site:
    def __init__(self, root, processes):
        self.root, self._processes = root, processes
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(5)]
        self.peers = ",".join(self.addresses[host] for host in HOSTS)
        self.applications, self.acknowledged, self._checks = {}, [], 0
        (root / "secret").write_text("s3cret")
        (versions := root / "migrations/versions").mkdir(parents=True)
        (root / "migrations/env.py").write_text(ENVIRONMENT)
        (versions / "a.py").write_text(REVISION.format("a", None, "create table t (v primary key)"))
        (versions / "b.py").write_text(REVISION.format("b", "a", "alter table t add column w"))

    def directory(self, machine):
        return self.root / f"machine-{machine}"

    def launch(self, machine):
        settings = self.directory(machine), self.addresses[machine], self.peers
        program = start_program(APPLICATION, *settings, self.root / "secret")
        self._processes.enter_context(program)
        self._processes.callback(program.kill)
        return program

    def start(self, *hosts):
        self.applications |= {host: self.launch(host) for host in hosts}

    def stop(self, host):
        self.applications.pop(host).communicate()

    def write(self, program):
        """Insert a row, and repeat that after the errors of a failover."""
        value = len(self.acknowledged)
        answers = (ask(program, f"run('replace into t (v) values ({value})')") for _ in range(3))
        assert "done" in answers
        self.acknowledged.append(value)

    def url_without_secret(self, host):
        query = f"address={self.addresses[host]}&peers={self.peers}"
        return f"sqlite+leto:///{self.directory(host)}?{query}"

    def alembic(self, url):
        settings = f"[alembic]\nscript_location = migrations\nsqlalchemy.url = {url}\n"
        (self.root / "alembic.ini").write_text(settings)
        return self.run("alembic", "upgrade", "head")

    def leto(self, start, host=0):
        """Run the guide's command that starts like this, for one of the hosts."""
        line = re.search(rf"(?m)^ *\$ (leto {start}.*)", OPERATIONS)[1]
        line = line.replace("10.0.0.1:7001", self.addresses[host])
        directory = shlex.quote(str(self.directory(host)))
        return self.run(*shlex.split(line.replace("/var/lib/shop/database", directory)))

    def run(self, program, *arguments):
        command = [Path(sys.executable).with_name(program), *arguments]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run(command, cwd=self.root, check=False, **output)

    def exported_values(self):
        with closing(sqlite3.connect(self.root / "copy.sqlite3")) as plain:
            return [value for (value,) in plain.execute("select v from t order by v")]

    def voter_count(self):
        with suppress(Exception):
            return sum("role=voter" in text for text in info_of(self.addresses[0]).values())

    def check(self):
        for host in HOSTS:
            self.write(self.applications[host])
            assert b"-NOAUTH" == reply_without_password(self.addresses[host])
        wait_for(lambda: self.voter_count() == 3)
        self._checks += 1
        with frozen(self.directory(self._checks % 3)):
            self.write(self.applications[(self._checks + 1) % 3])


def ask(program, line):
    print(line, file=program.stdin, flush=True)
    return program.stdout.readline().strip()


def reply_without_password(address):
    with socket.create_connection(address.split(":")) as connection:
        connection.sendall(b"INFO raft\r\n")
        return connection.recv(7)


@contextmanager
def frozen(directory):
    with ExitStack() as stack:
        for pid in node_processes(directory):
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        yield


@pytest.fixture
def site(tmp_path):
    with ExitStack() as processes:
        yield (site := Site(tmp_path, processes))
    wait_for(lambda: not any(node_processes(site.directory(each)) for each in range(5)))


def migrate_inside_and_outside_of_the_application(site):
    location = str(site.root / "migrations")
    assert "done" == ask(site.applications[0], f"migrate({location!r}, 'a')")
    done = site.alembic(f"{site.url_without_secret(1)}&secret_file={site.root}/secret")
    assert (0, "") == (done.returncode, done.stdout)


def run_a_job_on_a_host_during_a_deploy(site):
    program = f"""
        from sqlalchemy import create_engine
        create_engine({site.url_without_secret(0)!r}).connect().exec_driver_sql("select w from t")
        print("done", flush=True)
        sys.stdin.read()
    """
    with start_program(program) as job:
        assert "done\n" == job.stdout.readline()
        site.stop(0)
        site.start(0)
        site.check()


def run_jobs_elsewhere(site):
    for machine in (*JOB_MACHINES, JOB_MACHINES[0]):
        site.write(job := site.launch(machine))
        job.communicate()
    wait_for(lambda: site.leto("status").returncode == 0)
    assert 0 == site.run("leto", "upgrade", "-a", site.peers, "--password-file=secret").returncode


def migrate_while_a_host_is_stopped(site):
    site.stop(2)
    done = site.alembic(f"{site.url_without_secret(2)}&cluster_timeout=1")
    assert (1, True) == (done.returncode, "has no secret" in done.stdout), done.stdout
    site.start(2)


def replace_a_host_while_the_others_are_stopped(site):
    assert 0 == site.leto("export copy").returncode
    for host in HOSTS:
        site.stop(host)
    shutil.rmtree(site.directory(0))
    site.start(0)
    wait_for(lambda: any(site.directory(0).glob("wal-*")))
    site.stop(0)

    assert 1 == site.leto("export copy").returncode
    assert site.acknowledged == site.exported_values()
    site.start(*HOSTS)


def test_a_site_survives_its_migrations_and_jobs_and_returns_to_a_plain_file(site):
    site.start(*HOSTS)
    for step in (
        migrate_inside_and_outside_of_the_application,
        run_a_job_on_a_host_during_a_deploy,
        run_jobs_elsewhere,
        migrate_while_a_host_is_stopped,
        replace_a_host_while_the_others_are_stopped,
    ):
        step(site)
        site.check()

    with frozen(site.directory(0)):  # so that it lacks the last commit
        site.write(site.applications[1])
    complete = site.leto("export copy")
    assert (0, False) == (complete.returncode, "warning" in complete.stdout)
    assert site.acknowledged == site.exported_values()

    site.stop(0)
    site.write(site.applications[1])
    outdated = site.leto("export copy")
    assert (0, True) == (outdated.returncode, "warning" in outdated.stdout)
