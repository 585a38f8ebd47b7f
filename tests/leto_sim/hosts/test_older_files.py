"""Without `hosts`, no run of `@world.test` changes a real file that is older than the search."""

import logging
import mmap
import os
import shelve
import shutil
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import pytest

from leto_sim.hosts import OutsideTheWorld
from leto_sim.programs import world

pytestmark = pytest.mark.extended


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """The working directory. A search that is called directly does not exempt `tmp_path`."""
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    Path("empty").mkdir()
    Path("data/spool.txt").write_text("job\n")
    with closing(sqlite3.connect("data/jobs.db")) as database, database:
        database.execute("create table jobs as select 1 as id")
    return tmp_path


def contents():
    paths = Path("data"), Path("empty"), *Path("data").iterdir()
    return {path: (path.stat().st_mode, path.is_file() and path.read_bytes()) for path in paths}


def search(action):
    """Call `action` in each of two runs, as a program that ignores its errors would."""

    async def test(_w):
        with suppress(OutsideTheWorld):
            action()

    world.test(nodes=1, kill=(), seeds=2)(test)()


def assert_is_spared(action, name):
    before = contents()

    with pytest.raises(OutsideTheWorld, match=f"change /.*{name}, which is older.*in tmp_path"):
        search(action)

    assert before == contents()


def through_a_symbolic_link():
    Path("link").symlink_to("data")
    Path("link/spool.txt").write_text("")


def through_the_parent_of_a_link():
    Path("new").mkdir()
    Path("new/link").symlink_to("../data")
    Path("new/link/../data/spool.txt").write_text("")


def through_a_hard_link():
    os.link("data/spool.txt", "link")
    Path("link").write_text("")


def through_a_directory_descriptor():
    directory = os.open("data", os.O_RDONLY)
    try:
        os.open("spool.txt", os.O_WRONLY | os.O_TRUNC, dir_fd=directory)
    finally:
        os.close(directory)


def by_replacing_it():
    Path("new").write_text("")
    Path("new").replace("data/spool.txt")


CHANGES = {
    "write": (lambda: Path("data/spool.txt").write_text(""), "spool.txt"),
    "append": (lambda: Path("data/spool.txt").open("a"), "spool.txt"),  # noqa: SIM115
    "truncate": (lambda: os.truncate("data/spool.txt", 0), "spool.txt"),
    "chmod": (lambda: Path("data/spool.txt").chmod(0o400), "spool.txt"),
    "unlink": (lambda: Path("data/spool.txt").unlink(), "spool.txt"),
    "rename": (lambda: Path("data").rename("moved"), "data"),
    "rmdir": (lambda: Path("empty").rmdir(), "empty"),
    "rmtree": (lambda: shutil.rmtree("data"), "(jobs.db|spool.txt)"),
    "replace": (by_replacing_it, "spool.txt"),
    "symbolic link": (through_a_symbolic_link, "spool.txt"),
    "parent of a link": (through_the_parent_of_a_link, "spool.txt"),
    "hard link": (through_a_hard_link, "link"),
    "dir_fd": (through_a_directory_descriptor, "spool.txt"),
    "SQLite": (lambda: sqlite3.connect("data/jobs.db"), "jobs.db"),
    "URI": (lambda: sqlite3.connect("file:data/job%73.db?mode=rw", uri=True), "jobs.db"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_fails_the_test_and_does_not_happen(change):
    assert_is_spared(*CHANGES[change])


@pytest.mark.parametrize(
    "mode, write",
    [
        ("a", lambda file: print("more", file=file)),
        ("ab", lambda file: file.writelines([b"more"])),
        ("r+b", lambda file: file.write(b"more")),
        ("r+b", lambda file: file.raw.write(b"more")),
        ("r+", lambda file: file.truncate(0)),
        ("a", lambda file: os.write(file.fileno(), b"more")),
        ("r+", lambda file: os.pwrite(file.fileno(), b"more", 0)),
        ("r+b", lambda file: mmap.mmap(file.fileno(), 0).write(b"more")),
    ],
)
def test_a_file_that_is_already_open_is_spared_too(mode, write):
    with Path("data/spool.txt").open(mode) as file:
        assert_is_spared(lambda: write(file), "spool.txt")

    assert "job\n" == Path("data/spool.txt").read_text()  # no buffer has kept the data


def test_a_database_that_is_already_open_is_spared_too():
    options = {"check_same_thread": False, "isolation_level": None}
    with closing(sqlite3.connect("data/jobs.db", **options)) as database:
        assert_is_spared(lambda: database.execute("delete from jobs"), "jobs.db")
        assert_is_spared(lambda: database.cursor().executescript("delete from jobs"), "jobs.db")
        with closing(sqlite3.connect(":memory:", **options)) as empty:
            assert_is_spared(lambda: empty.backup(database), "jobs.db")


def test_redirected_output_adds_no_statement_to_a_connection():
    def trace():
        with closing(sqlite3.connect(":memory:")) as database:
            database.set_trace_callback(statements.append)
            database.execute("select 1")

    statements = []
    with Path("output.txt").open("w"):  # as in `pytest > output.txt`
        search(trace)

    assert ["select 1"] * 2 == statements


def test_a_connection_that_returns_bytes_is_checked_like_any_other():
    with closing(sqlite3.connect("data/jobs.db", check_same_thread=False)) as database:
        database.text_factory = bytes
        assert_is_spared(lambda: database.execute("delete from jobs"), "jobs.db")


def test_a_shelf_is_spared_whichever_library_stores_it():
    def count(path):
        with shelve.open(path) as shelf:
            shelf["runs"] = shelf.get("runs", 0) + 1
            return shelf["runs"]

    count("data/shelf")

    assert_is_spared(lambda: count("data/shelf"), "shelf.*")
    search(lambda: count("new"))

    assert 3 == count("new")


def test_a_search_may_read_older_files_log_and_change_its_own_files():
    def work():
        shutil.copytree("data", "copy", dirs_exist_ok=True)
        Path("copy/spool.txt").write_text("")
        os.link("copy/spool.txt", "copy/link")
        Path("copy/link").write_text("")
        Path("copy/link").unlink()
        Path("data").mkdir(exist_ok=True)
        with suppress(FileExistsError):
            Path("data/spool.txt").open("x").close()
        with tempfile.TemporaryFile(dir="data"), Path("data/new.txt").open("a") as file:
            file.write("run\n")
        with closing(sqlite3.connect("file:data/jobs.db?mode=ro", uri=True)) as database:
            assert [(1,)] == database.execute("select * from jobs").fetchall()
        mmap.mmap(spool.fileno(), 0, access=mmap.ACCESS_READ).close()
        Path(os.devnull).write_text("")
        handler.emit(logging.makeLogRecord({"msg": "run"}))

    with (
        closing(logging.FileHandler("test.log")) as handler,
        Path("data/spool.txt").open("r+") as spool,
    ):
        search(work)

    assert "run\n" * 2 == Path("data/new.txt").read_text() == Path("test.log").read_text()


PROJECT = """
from pathlib import Path
import redis.asyncio as redis
from hypothesis import given, settings, strategies
from leto_sim.programs import world

async def worker(url, spool):
    first, *rest = Path(spool).read_text().splitlines(keepends=True)
    await redis.from_url(url).rpush("jobs", first)
    Path(spool).write_text("".join(rest))

@world.test(kill="leader")
async def test_real_file(w):
    await w.start(worker, w.url, "spool.txt")
    await w.quiet()

@pytest.fixture
def spool(tmp_path):
    (tmp_path / "spool.txt").write_text("job\\n" * 100)
    return str(tmp_path / "spool.txt")

@world.test(kill="leader")
async def test_copy(w, spool):
    await w.start(worker, w.url, spool)
    await w.quiet()

@settings(max_examples=3, database=None)
@given(number=strategies.integers())
@world.test(nodes=1, kill=())
async def test_examples_share_their_files(w, number):
    Path("last.txt").write_text(str(number))
"""


def test_under_pytest_a_program_may_change_tmp_path_but_not_the_project(pytester, monkeypatch):
    monkeypatch.chdir(pytester.path)
    pytester.makepyfile(test_it=f"import pytest{PROJECT}")
    spool = pytester.makefile(".txt", spool="job\n" * 100)

    result = pytester.runpytest("-p", "no:cacheprovider")

    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines([f"E * each run would change {spool}, *; use a copy in tmp_path"])
    assert 100 == spool.read_text().count("job")


@pytest.mark.parametrize(
    "parameter, directory",
    [
        ("tmp_path_factory", "tmp_path_factory.mktemp('run')"),
        ("request", "request.getfixturevalue('tmp_path')"),
    ],
)
def test_a_run_may_be_the_first_to_ask_for_a_temporary_directory(pytester, parameter, directory):
    pytester.makepyfile(f"""
        from leto_sim.programs import world

        @world.test(nodes=1, kill=())
        async def test_it(w, {parameter}):
            ({directory} / "new.txt").write_text("")
    """)
    (earlier := pytester.path / "temporary").mkdir()  # pytest empties it at the first request

    result = pytester.runpytest("-p", "no:cacheprovider", f"--basetemp={earlier}")

    result.assert_outcomes(passed=1)
