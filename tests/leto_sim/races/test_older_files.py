"""`--leto-races` repeats no change of a file that is older than its search."""

import sqlite3
from contextlib import closing

import pytest

from tests.leto_sim.races.running import run, with_suite

pytestmark = pytest.mark.extended

TESTS = """
import os, sqlite3, subprocess

INSERT = "insert into runs values ('x')"
LEDGER = open("open.txt", "a+", buffering=1)
DATABASE = sqlite3.connect("open.db", isolation_level=None, check_same_thread=False)

def append(name):
    with open(name, "a") as file:
        file.write("x")

@pytest.fixture(scope="module")
def set_up():
    append("set-up.txt")

@pytest.fixture(scope="session")
def torn_down():
    yield
    append("teardown.txt")

@pytest.fixture(scope="module")
def script():
    subprocess.run("printf x >> script.txt", shell=True, check=True)

@pytest.fixture(scope="module")
def last_script():
    yield
    os.system("printf x >> last-script.txt")

@pytest.fixture(autouse=True)
def _has_threads():
    twice(int)

def test_older_path():
    append("path.txt")

def test_older_link(tmp_path):
    (tmp_path / "link").symlink_to(Path("linked.txt").resolve())
    append(tmp_path / "link")

def test_older_descriptor():
    LEDGER.write("x\\n")

def test_older_connection():
    DATABASE.execute(INSERT)

def test_older_uri():
    database = sqlite3.connect("file:uri.db?mode=rw", uri=True, isolation_level=None)
    database.execute(INSERT)
    database.close()

def test_older_set_up(set_up):
    pass

def test_older_teardown(torn_down):
    pass

def test_older_script(script):
    pass

def test_older_last_script(last_script):
    pass

def test_older_files_are_only_read(tmp_path):
    (tmp_path / "copy.txt").write_text(Path("path.txt").read_text())
    append(tmp_path / "copy.txt")
"""
NAMED = "path.txt", "linked.txt", "open.txt", "set-up.txt", "open.db", "uri.db"


def count_changes(path):
    if path.suffix == ".txt":
        return path.read_text().count("x")
    with closing(sqlite3.connect(path)) as database:
        return len(database.execute("select * from runs").fetchall())


def test_only_the_ordinary_run_changes_older_files_and_the_summary_names_them(tmp_path):
    for name in "open.db", "uri.db":
        with closing(sqlite3.connect(tmp_path / name)) as database:
            database.execute("create table runs (mark)")
    (tmp_path / "linked.txt").touch()
    options = "--leto-races", "--leto-seeds=2", "-Wignore", "-k", "test_older"

    printed = run(with_suite(tmp_path, TESTS), *options, "test_it.py")

    assert "3 searched (0 with a race)" in printed
    assert "it uses another process" in printed
    for name in NAMED:
        assert f"{tmp_path / name}, which is older than the search; use a copy in" in printed
    for name in *NAMED, "teardown.txt", "script.txt", "last-script.txt":
        assert 1 == count_changes(tmp_path / name), name
