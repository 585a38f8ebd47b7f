"""`Sqlite` and `DiskMachine` in real nodes, with the programs of the manual."""

import asyncio
import inspect
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from leto.server.settings import InvalidSettings
from leto.sessions import idempotency_keys
from leto_adapters.commands import backup, restore, status
from leto_adapters.replicated import (
    Counter,
    KeyReused,
    NodeStopped,
    Refused,
    ResultEvicted,
    replicate,
    replicate_blocking,
)
from leto_adapters.replicated.sqlite import Sqlite, readers
from leto_adapters.replicated.sqlite.machine import SqliteMachine
from leto_adapters.runtime.directory import DirectoryUnusable
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.virtual_time

HOW_TO = Path(__file__).parents[4] / "docs" / "how-to"
INSERT = "insert into notes (text) values (?)"


def program_of(page, *names):
    """Execute the named code blocks of a page, and return their globals."""
    text, variables = (HOW_TO / page).read_text(), {}
    for name in names:
        exec(re.search(rf"<!-- {name} -->\n```python\n(.*?)```", text, re.DOTALL)[1], variables)
    return variables


@pytest.fixture
def options(tmp_path):
    """Return the arguments of `replicate` for a node, by its name."""
    addresses = dict(zip("abc", (f"127.0.0.1:{port}" for port in free_ports(3)), strict=True))
    return {
        name: {"name": name, "directory": tmp_path / name, "address": address}
        for name, address in addresses.items()
    }


@pytest.fixture
def existing(tmp_path):
    with closing(sqlite3.connect(tmp_path / "app.db")) as connection:
        connection.executescript(
            "create table notes (id integer primary key, text unique);"
            "insert into notes (text) values ('old')"
        )
    return tmp_path / "app.db"


async def test_the_statements_of_the_manual(options, capsys):
    async with replicate(Sqlite(), **options["a"]) as db:
        await program_of("replicate-sqlite.md", "statements.py")["use"](db)

    assert [
        "order 1 leaves [(0,)]",
        "sold out: CHECK constraint failed: count >= 0",
        "[(1, 'tea')]",
    ] == capsys.readouterr().out.splitlines()


async def test_the_machine_of_the_manual_applies_each_command_once(
    options, tmp_path, monkeypatch, capsys
):
    program = program_of("keep-state-on-disk.md", "words.py", "count.py")
    monkeypatch.chdir(tmp_path)
    for _ in range(2):
        await program["main"](options["a"]["address"])
    async with (
        replicate(program["Words"](), **options["a"]),
        replicate(program["Words"](), join=options["a"]["address"], **options["b"]) as second,
    ):
        assert b"4" == await second.propose(b"tea")

    assert "b'1' b'2' 2.0 b'3' b'2' 3.0" == " ".join(capsys.readouterr().out.split())
    assert [] == list(tmp_path.glob("?/snapshot-*-wal"))


@pytest.mark.plain
async def test_a_machine_on_disk_remembers_a_key_whose_result_it_has_evicted(options, monkeypatch):
    monkeypatch.setattr(idempotency_keys, "NAMES_MAX", 2)
    words = program_of("keep-state-on-disk.md", "words.py")["Words"]
    async with replicate(words(), **options["a"]) as node:
        for key in "abcd":
            await node.propose(b"tea", once=key)

    async with replicate(words(), **options["a"]) as node:
        assert b"4" == await node.propose(b"tea", once="d")
        with pytest.raises(ResultEvicted):
            await node.propose(b"tea", once="a")
        for key in "ad":
            with pytest.raises(KeyReused):
                await node.propose(b"rice", once=key)
        assert b"5" == await node.propose(b"tea")


async def test_the_feed_of_a_machine_on_disk_has_each_command_once(options):
    words = program_of("keep-state-on-disk.md", "words.py")["Words"]()
    async with replicate(words, **options["a"]) as node:
        feed = node.changes()
        for command, key in [(b"tea", "first"), (b"tea", "first"), (b"rice", "second")]:
            await node.propose(command, once=key)
        tea, rice = await anext(feed), await anext(feed)

        assert ("apply", {"command": b"tea"}, b"1") == (tea.name, tea.arguments, tea.result)
        assert {"command": b"rice"} == rice.arguments
        assert rice == await anext(node.changes(after=tea.position))


async def test_the_feed_has_the_returned_rows_and_resumes(options, existing):
    add = "insert into notes (text) values (?) returning id, text"
    async with replicate(Sqlite(row_factory=sqlite3.Row), initial=existing, **options["a"]) as db:
        feed = db.changes()
        await db.execute(add, ["new"])
        first = await anext(feed)
        await db.execute(add, ["missed"])
        second = await anext(db.changes(after=list(first.position)))  # as after JSON

    assert [{"id": 2, "text": "new"}] == [dict(row) for row in first.result.rows]
    assert [{"id": 3, "text": "missed"}] == [dict(row) for row in second.result.rows]


async def test_many_callers_share_commits_and_each_gets_its_own_result(options, existing):
    async with replicate(Sqlite(), initial=existing, **options["a"]) as db:
        first_index = db.node.status.last_applied
        calls = [db.execute(INSERT, [number % 200]) for number in range(300)]
        results = await asyncio.gather(*calls, return_exceptions=True)

        assert list(range(2, 202)) == [result.lastrowid for result in results[:200]]
        assert {sqlite3.IntegrityError} == set(map(type, results[200:]))
        assert db.node.status.last_applied - first_index < 30


async def test_a_backup_is_restored_with_its_idempotency_keys(options, existing, tmp_path, capsys):
    file, address = str(tmp_path / "app.backup"), ["--address", options["a"]["address"]]
    async with replicate(Sqlite(), initial=existing, **options["a"]) as db:
        await db.execute(INSERT, ["saved"], once="key")
        assert 0 == await asyncio.to_thread(backup.main, [file, *address])
        assert 0 == await asyncio.to_thread(status.main, address)
        await db.execute(INSERT, ["too late"])

    assert 0 == restore.main([file, "-id", "b", "-raftdir", str(tmp_path / "b")])

    async with replicate(Sqlite(), **options["b"]) as db:
        assert 2 == (await db.execute(INSERT, ["saved"], once="key")).lastrowid
        assert [("old",), ("saved",)] == await db.query("select text from notes order by id")
    assert "keys" not in capsys.readouterr().out.splitlines()[0]
    assert [] == [*tmp_path.glob("?/*backup*")]


@pytest.mark.plain
async def test_an_archive_is_replayed_even_if_the_first_start_fails(options, tmp_path, monkeypatch):
    def fail(*_arguments):
        raise OSError("the disk has failed")

    archive = tmp_path / "archive"
    async with replicate(Sqlite(), archive=archive, **options["a"]) as db:
        await db.execute("create table notes (text)")
        while not any(archive.glob("*/*.backup")):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await db.execute(INSERT, ["only in the log"])
    assert 0 == restore.main([str(archive), "-id", "b", "-raftdir", str(tmp_path / "b")])
    with monkeypatch.context() as patch, pytest.raises((NodeStopped, OSError)):  # noqa: PT012
        patch.setattr("leto_adapters.replicated.disk.adapter.DiskAdapter.commit", fail)
        async with replicate(Sqlite(), **options["b"]) as db:
            await db.query("select 1")

    async with replicate(Sqlite(), **options["b"]) as db:
        assert [("only in the log",)] == await db.query("select text from notes")


async def test_a_backup_that_cannot_be_written_stops_no_node(
    options, tmp_path, monkeypatch, capsys
):
    def fail(*_arguments):
        raise OSError("no space")

    async with replicate(Sqlite(), **options["a"]) as db:
        monkeypatch.setattr("leto_adapters.replicated.sqlite.machine.copy_database", fail)
        arguments = [str(tmp_path / "app.backup"), "--address", options["a"]["address"]]

        assert 1 == await asyncio.to_thread(backup.main, arguments)
        assert "no space" in capsys.readouterr().err
        await db.execute("create table still_running (v)")


async def test_writes_wait_for_one_version_of_sqlite(options, monkeypatch):
    first = Sqlite()
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 99, 0))
    second = Sqlite(allow_mixed_versions=True)
    async with (
        replicate(first, **options["a"]),
        replicate(second, join=options["a"]["address"], **options["b"]),
    ):
        with pytest.raises(Refused, match=r"b has SQLite 3\.99"):
            await first.execute("create table t (v)")
        await second.execute("create table t (v)")


@pytest.mark.extended
def test_threads_need_no_await(options, existing):
    with replicate_blocking(Sqlite(), initial=existing, **options["a"]) as db:
        assert 2 == db.execute(INSERT, ["new"]).lastrowid
        assert [(2,)] == db.query("select count(*) from notes")


def test_threads_have_the_same_arguments(options):
    blocking, asynchronous = map(inspect.signature, (replicate_blocking, replicate))

    assert list(asynchronous.parameters) == list(blocking.parameters)
    with pytest.raises(InvalidSettings, match="repair='no'"):
        replicate_blocking(Sqlite(), repair="no", **options["a"])


async def test_an_import_that_has_failed_is_repeated(options, existing, tmp_path):
    (tmp_path / "text.db").write_text("this is no database" * 10)
    for file, error in (("missing.db", FileNotFoundError), ("text.db", sqlite3.DatabaseError)):
        with pytest.raises(error):
            async with replicate(Sqlite(), initial=tmp_path / file, **options["a"]):
                pass

    for _ in range(2):
        async with replicate(Sqlite(), initial=existing, **options["a"]) as db:
            assert [("old",)] == await db.query("select text from notes")
        existing.unlink(missing_ok=True)


async def test_data_without_notes_is_rejected(options, existing, tmp_path):
    (tmp_path / "a" / "machine").mkdir(parents=True)
    shutil.copy(existing, tmp_path / "a" / "machine" / "database-1.db")

    with pytest.raises(DirectoryUnusable, match="pass its file as initial="):
        async with replicate(Sqlite(), join=options["b"]["address"], **options["a"]):
            pass


async def test_a_sync_that_fails_stops_the_node(options, monkeypatch):
    syncs = iter([lambda: None, lambda: 1 / 0])
    monkeypatch.setattr(SqliteMachine, "sync", lambda _machine: next(syncs)())

    with pytest.raises(NodeStopped, match="division by zero"):
        async with replicate(Sqlite(), **options["a"]):
            pass


@pytest.mark.parametrize(
    "machine, arguments, reason",
    [
        (Counter(), {"initial": "app.db"}, "for a state machine on disk"),
        (Sqlite(), {"initial": 1}, "path of a file"),
        (Sqlite(), {"initial": "app.db", "join": "127.0.0.1:1"}, "only for a new cluster"),
        (Sqlite(), {"shared_by_workers": True}, "only a Machine"),
    ],
)
def test_wrong_arguments_are_explained(options, machine, arguments, reason):
    with pytest.raises(InvalidSettings, match=reason):
        replicate(machine, **options["a"], **arguments)


async def test_an_exhausted_autoincrement_stops_no_node_and_undoes_no_other_call(options, existing):
    async with replicate(Sqlite(), initial=existing, **options["a"]) as db:
        await db.execute("create table a (id integer primary key autoincrement)")
        _, error, _ = await asyncio.gather(
            db.execute(INSERT, ["before"]),
            db.executemany("insert into a values (?)", [[2**63 - 1], [None]]),
            db.execute(INSERT, ["after"]),
            return_exceptions=True,
        )

        assert "SQLITE_FULL" == error.sqlite_errorname
        assert [("old",), ("before",), ("after",)] == await db.query(
            "select text from notes order by id"
        )


@pytest.mark.extended
@pytest.mark.real_time
async def test_cancelled_queries_release_their_threads(options):
    endless = "with recursive n (i) as (select 1 union all select i from n) select max(i) from n"
    async with replicate(Sqlite(), **options["a"]) as db:
        for _ in range(5):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(db.query(endless), 0.02)

        assert [(1,)] == await db.query("select 1")


ENDLESS_QUERY = "with recursive n (i) as (select 1 union all select i from n) select max(i) from n"


@pytest.mark.extended
@pytest.mark.real_time
async def test_a_query_waits_for_a_thread_no_longer_than_the_timeout(options, monkeypatch):
    monkeypatch.setattr(readers, "_THREADS_MAX", 2)
    async with replicate(Sqlite(), **options["a"]) as db:
        long_queries = [asyncio.create_task(db.query(ENDLESS_QUERY))]
        assert [(1,)] == await db.query("select 1")
        long_queries.append(asyncio.create_task(db.query(ENDLESS_QUERY)))
        for _ in range(2):
            await db.read(id)
        db.node._timeout_s = 0.05

        with pytest.raises(Refused):
            await db.query("select 1")
        for query in long_queries:
            query.cancel()
        await asyncio.gather(*long_queries, return_exceptions=True)


async def test_a_node_with_another_sqlite_stops_and_the_majority_writes(options, monkeypatch):
    first, second, address = Sqlite(), Sqlite(), options["a"]["address"]
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 99, 0))

    async def write_beside_other_version():
        async with replicate(Sqlite(), join=address, **options["c"]) as third:
            with pytest.raises(Refused, match="has SQLite"):
                await third.execute("create table u (v)")
            await first.execute("create table t (v)")
            await asyncio.Event().wait()

    async with replicate(first, **options["a"]), replicate(second, join=address, **options["b"]):
        with pytest.raises(NodeStopped, match="the log has a write for SQLite"):
            await write_beside_other_version()

        assert 1 == (await second.execute("insert into t values (1)")).rowcount


async def test_a_node_catches_up_after_all_have_moved_to_another_sqlite(options, monkeypatch):
    address, a, b, c = options["a"]["address"], options["a"], options["b"], options["c"]
    async with replicate(Sqlite(), **a) as db, replicate(Sqlite(), join=address, **b):
        async with replicate(Sqlite(), join=address, **c):
            await db.execute("create table t (v)")
        await db.execute("insert into t values (1)")
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 99, 0))
    all_have_read = asyncio.Barrier(3)

    async def read(**own):
        async with replicate(Sqlite(), **own) as db:
            rows = await db.query("select v from t")
            await all_have_read.wait()
            return rows

    assert [[(1,)]] * 3 == await asyncio.gather(read(**a), read(**b), read(**c))


async def test_a_script_may_turn_foreign_keys_off_for_itself(options):
    async with replicate(Sqlite(foreign_keys=True), **options["a"]) as db:
        await db.executescript("""
            PRAGMA foreign_keys=OFF;
            create table parents (id integer primary key);
            create table children (parent references parents);
            insert into children values (1);
            pragma foreign_keys = on;""")

        with pytest.raises(sqlite3.IntegrityError):
            await db.execute("insert into children values (2)")
        for script in (
            "pragma foreign_keys = off",
            "select 1; pragma foreign_keys = off; select 2",
        ):
            with pytest.raises(sqlite3.NotSupportedError, match="its first statement"):
                await db.executescript(script)
