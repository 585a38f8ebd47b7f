"""The SQLite state machine alone: its commands, its files, and what it rejects."""

import random
import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from leto.raft.errors import LetoError
from leto_adapters.replicated.sqlite import limits
from leto_adapters.replicated.sqlite.calls import SqlCodec, to_sqlite_parameters
from leto_adapters.replicated.sqlite.machine import SqliteMachine
from leto_adapters.replicated.sqlite.sql_text import check_statement, split_script
from tests.support.cases import thorough_except

NOW_MS = int(datetime(2031, 4, 5, 6, 7, 8, 9000, UTC).timestamp() * 1000)
ROWID_MAX = 2**63 - 1
LEVEL_7, LEVEL_8 = {}, {"sqlite": 0}


class Database:
    """A machine with the checks and the encoding that `Sqlite` adds to it."""

    def __init__(self, directory, *, foreign_keys=False):
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.machine = SqliteMachine(foreign_keys=foreign_keys)
        self.notes = self.machine.open(directory)

    def run(self, *statements, row_factory=None, options=LEVEL_8):
        pairs = [(each, ()) if isinstance(each, str) else each for each in statements]
        for sql, _ in pairs[not options.get("foreign_keys", True) :]:
            check_statement(sql, enforces_foreign_keys=self.machine.enforces_foreign_keys)
        codec = SqlCodec(row_factory)
        plain = [(sql, to_sqlite_parameters(sql, values)) for sql, values in pairs]
        response = self.machine.apply(
            codec.build_call("transaction", (plain,), options).body, NOW_MS
        )
        return codec.decode_result("transaction", response)[-1]

    def query(self, sql):
        self.machine.commit({})
        return self.machine.readers.submit(sql, (), None).result()

    def reopen(self):
        self.machine.close()
        self.notes = self.machine.open(self.directory)


@pytest.fixture
def open_database(tmp_path):
    opened = []

    def open_database(name, **options):
        opened.append(Database(tmp_path / name, **options))
        return opened[-1]

    yield open_database
    for database in opened:
        database.machine.close()


@pytest.fixture
def db(open_database):
    db = open_database("a")
    db.run("create table t (id integer primary key, v unique)", "insert into t values (1, 'one')")
    return db


def make_file(path, script):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(script)
    return path


REJECTED = {
    "insert into t (v) values (random())": "random",
    "insert into t (v) values (RandomBlob(4))": "randomblob",
    "create table d (v default (random())); insert into d default values": "random",
    "create trigger r after insert on t begin select random(); end; insert into t values (2, 2)": "random",
    "select changes()": "restart",
    "select total_changes()": "restart",
    "select sqlite_version()": "each node",
    "select load_extension('x')": "load code",
    "select datetime('now', 'LocalTime')": "time zone",
    "select datetime(0, 'u' || 'tc')": "time zone",
    "insert or /* */ rollback into t values (1, 1)": "ROLLBACK",
    "create table c (v unique on conflict rollback)": "ROLLBACK",
    "create trigger r before insert on t begin select raise(rollback, 'no'); end": "ROLLBACK",
    "begin": "transaction",
    "commit": "transaction",
    "rollback": "transaction",
    "release command": "transaction",
    "/**/ vacuum": "VACUUM",
    "explain select 1": "EXPLAIN",
    "pragma foreign_keys = on": "pragma",
    "pragma data_version": "pragma",
    "select * from pragma_data_version": "differs between nodes",
    "select * from pragma_database_list": "pragma",
    "attach ':memory:' as other": "attached",
    "create temp table x (v)": "temporary",
    "create trigger temp.r after insert on t begin select 1; end": "temporary",
    "delete from _leto_notes": "reserved",
    "delete from '_leto_notes'": "differs between nodes",
    "alter table '_leto_notes' add column v": "differs between nodes",
    "create trigger r after insert on '_leto_notes' begin select 1; end": "differs between nodes",
    "alter table t rename to '_leto_t'": "reserved",
    f"create trigger r after delete on t begin insert into t values ({ROWID_MAX}, 0); end;"
    "delete from t where id = 1": "at random",
    f"create virtual table f using fts5 (v); insert into f (rowid) values ({ROWID_MAX})": "at random",
    f"insert into t values ({ROWID_MAX}, 2), (null, 3)": "at random",
    f"update t set id = {ROWID_MAX} where id = 1": "at random",
    f"create table n (v); insert into n (rowid) values ({ROWID_MAX})": "at random",
    "create index i on t (date(v)); insert into t (v) values ('now')": "CURRENT_TIMESTAMP",
    "create table g (v, d as (date())); insert into g values (1) returning d": "CURRENT_TIMESTAMP",
}


@pytest.mark.parametrize("script", REJECTED)
def test_a_statement_that_would_make_replicas_differ_is_rejected_with_the_reason(db, script):
    with pytest.raises(sqlite3.NotSupportedError, match=REJECTED[script]):
        db.run("insert into t values (7, 'seven')", *split_script(script))

    db.run("insert into t values (8, 'eight')")
    assert [(1,), (8,)] == db.query("select id from t order by id")
    assert [("t",)] == db.query(
        "select name from sqlite_master where name not like '%\\_%' escape '\\'"
    )


@pytest.mark.parametrize(
    "script",
    [
        "insert into t (v) values ('or rollback; -- vacuum')",
        "alter table t add column n not null default 1 check (n > 0)",
        "alter table t rename to u; alter table u rename column v to w; drop table u",
        "create table w (k primary key, v) without rowid; insert into w values (1, 2)",
        "create table a (id integer primary key autoincrement); insert into a default values",
        "create view w as select * from t; create index i on t (date(v)); analyze; reindex",
        "create virtual table f using fts5 (v); insert into f values ('a b'); select * from f('a')",
        "with recursive n (i) as (select 2 union select i + 1 from n limit 3) select * from n",
        "pragma user_version = 3; -- the end",
        "insert into t (v) values ('photo_leto_2024.jpg')",
        "create table time (v); create index i on time (v); insert into t (v) values (time('now'))",
    ],
)
def test_ordinary_statements_are_accepted(db, script):
    db.run(*split_script(script))

    assert [("ok",)] == db.query("pragma integrity_check")


def test_now_is_the_time_of_the_log_even_in_a_default(db):
    result = db.run(
        "create table d (a default current_timestamp, b default (strftime('%f', 'now')))",
        "insert into d default values returning a, b, date(), date('NOW', '+1 day'), time(null)",
    )

    assert [("2031-04-05 06:07:08", "08.009", "2031-04-05", "2031-04-06", None)] == result.rows


def test_an_error_is_that_of_sqlite3_and_undoes_only_its_own_call(db):
    with pytest.raises(sqlite3.IntegrityError, match=r"UNIQUE constraint failed: t\.v") as raised:
        db.run("insert into t values (2, 'two')", "insert or fail into t values (3, 3), (4, 'one')")

    assert "SQLITE_CONSTRAINT_UNIQUE" == raised.value.sqlite_errorname
    assert [(1, "one")] == db.query("select * from t")


@pytest.mark.parametrize(
    "statement, error",
    [
        ("selec", sqlite3.OperationalError),
        ("select 1; select 2", sqlite3.ProgrammingError),
        ("select '\0'", sqlite3.ProgrammingError),
        ("select cast(x'ff' as text)", sqlite3.OperationalError),
        ("select zeroblob(2e9)", sqlite3.DataError),
        (("select ?", ()), sqlite3.ProgrammingError),
        (("select :a", {"\0": b"b"}), sqlite3.ProgrammingError),
        (("select ?", [Decimal(1)]), sqlite3.ProgrammingError),
        (("select ?", [2**63]), OverflowError),
        (("select ?", ["\ud800"]), UnicodeEncodeError),
    ],
)
def test_bad_input_fails_only_its_call(db, statement, error):
    with pytest.raises(error):
        db.run(statement)

    assert [(1,)] == db.query("select count(*) from t")


def test_values_arrive_unchanged(db):
    values = (None, -(2**63), 0.1, float("inf"), "é\0'", b"\0\xff", b"")

    assert [values] == db.run(("select ?, ?, ?, ?, ?, ?, ?", values)).rows
    row = db.run(('select :a as "x""y"', {"a": bytearray(b"a")}), row_factory=sqlite3.Row).rows[0]
    assert {'x"y': b"a"} == dict(row)


def test_the_last_rowid_is_that_of_the_call_whatever_the_connection_did_before(db):
    assert db.run("update t set v = 2").lastrowid is None
    assert [(0,)] == db.run("select last_insert_rowid()").rows
    inserted = db.run(
        "insert into t values (5, 'five')",
        "insert into t (v) values (last_insert_rowid()) returning v",
    )
    assert (1, 6, [(5,)]) == (inserted.rowcount, inserted.lastrowid, inserted.rows)


def test_a_fault_of_the_host_is_raised_and_is_no_result(db):
    db.machine.commit({})
    db.machine._writer._run("pragma max_page_count = 1")
    command = SqlCodec(None).build_call(
        "execute", ("insert into t values (2, zeroblob(1e5))", []), {}
    )

    with pytest.raises(sqlite3.OperationalError, match="full"):
        db.machine.apply(command.body, NOW_MS)


@pytest.mark.parametrize(
    "sql", ["delete from t", "begin", "pragma query_only = off", "create temp table x (v)"]
)
def test_a_query_changes_nothing(db, sql):
    with pytest.raises(sqlite3.DatabaseError, match=r"readonly|not authorized"):
        db.query(sql)


def test_data_and_notes_are_committed_together(db):
    db.machine.commit({b"kept": b"1", b"deleted": b"2"})
    db.machine.commit({b"deleted": None})
    db.run("delete from t")

    db.reopen()

    assert ({b"kept": b"1"}, [(1,)]) == (db.notes, db.query("select count(*) from t"))


def test_a_copy_has_the_state_at_the_freeze(db, open_database, tmp_path):
    db.machine.commit({b"note": b"before"})
    write_frozen = db.machine.freeze()
    db.run("delete from t")
    db.machine.commit({b"note": b"after"})
    write_frozen(tmp_path / "copy")
    content, other = (tmp_path / "copy").read_bytes(), open_database("b")
    other.query("select 1")

    assert {b"note": b"before"} == other.machine.install(tmp_path / "copy")
    assert [(1, "one")] == other.query("select * from t")
    assert content == (tmp_path / "copy").read_bytes()
    assert ["a", "b", "copy"] == sorted(file.name for file in tmp_path.iterdir())
    assert {"database-2"} == {file.name.partition(".")[0] for file in other.directory.iterdir()}


def test_the_first_nodes_choice_of_foreign_keys_holds_on_all(open_database, tmp_path):
    first, second = open_database("a", foreign_keys=True), open_database("b")
    first.run("create table p (id integer primary key)", "create table c (p references p)")
    first.machine.commit({})
    first.machine.freeze()(tmp_path / "copy")
    second.machine.install(tmp_path / "copy")

    with pytest.raises(sqlite3.IntegrityError):
        second.run("insert into c values (1)")
    with pytest.raises(sqlite3.NotSupportedError, match="deferred"):
        second.run("create table d (p references p deferrable initially deferred)")


def test_an_existing_file_is_imported_with_its_wal_and_its_page_size(db, tmp_path):
    with closing(sqlite3.connect(tmp_path / "app #1.db")) as running:
        running.executescript(
            "pragma page_size = 512; pragma journal_mode = wal;"
            "create table old (v); insert into old values ('kept')"
        )

        assert {} == db.machine.install(tmp_path / "app #1.db")

    assert [("kept",)] == db.query("select * from old")


@pytest.mark.parametrize(
    "script, reason",
    [
        ("create table c (v unique on conflict rollback)", "the table c cannot be replicated"),
        (f"create table n (v); insert into n (rowid) values ({ROWID_MAX})", "at random"),
    ],
)
def test_a_file_that_cannot_be_replicated_is_not_imported(db, tmp_path, script, reason):
    with pytest.raises(sqlite3.NotSupportedError, match=reason):
        db.machine.install(make_file(tmp_path / "app.db", script))


ENDLESS = "with recursive n (i) as (select 1 union all select i + 1 from n)"
COUNTER = "create table a (id integer primary key autoincrement)"
EXCESSIVE = {
    f"{COUNTER}; insert into a values ({ROWID_MAX}), (null)": "AUTOINCREMENT",
    f"{COUNTER}; insert or ignore into a values ({ROWID_MAX - 1}), (null), (null)": "AUTOINCREMENT",
    f"{COUNTER}; insert into sqlite_sequence values ('a', {ROWID_MAX})": "rowid",
    "pragma max_page_count = 1": "pragma",
    "select * from pragma_max_page_count": "pragma",
    "pragma hard_heap_limit = 1": "pragma",
    "insert into t (v) values (zeroblob(1e8))": "too big",
    "select zeroblob(1e18)": "too big",
    "select zeroblob(2e7)": "rows",
    f"{ENDLESS} select zeroblob(1e6) from n": "rows",
    f"{ENDLESS} select count(*) from n": "instructions",
    f"{ENDLESS} insert into t (v) select i from n": "instructions",
    f"create trigger r after delete on t begin {ENDLESS} select i from n; end; delete from t": (
        "instructions"
    ),
}


@pytest.mark.parametrize("script", EXCESSIVE)
@pytest.mark.parametrize("is_first_in_transaction", [False, True])
def test_an_excessive_statement_fails_only_its_own_call(
    db, script, is_first_in_transaction, monkeypatch
):
    monkeypatch.setattr(limits, "INSTRUCTIONS_MAX", 100_000)
    db.run("insert into t values (2, current_timestamp)")
    if is_first_in_transaction:
        db.machine.commit({})

    with pytest.raises(sqlite3.DatabaseError, match=EXCESSIVE[script]):
        db.run("insert into t values (7, 'seven')", *split_script(script))

    db.run("insert into t (v) values ('next')")
    rows = db.query("select * from t order by id")
    assert [(1, "one"), (2, "2031-04-05 06:07:08"), (3, "next")] == rows


def test_each_call_has_its_own_limit_of_instructions(db, monkeypatch):
    monkeypatch.setattr(limits, "INSTRUCTIONS_MAX", 100_000)
    count = f"{ENDLESS} select count(*) from (select i from n limit 2000)"

    assert [[(2000,)]] * 10 == [db.run(count).rows for _ in range(10)]
    with pytest.raises(sqlite3.OperationalError, match="instructions"):
        db.run(*[count] * 10)


def test_a_query_reports_that_foreign_keys_are_enforced(open_database):
    assert [(1,)] == open_database("a", foreign_keys=True).query("pragma foreign_keys")


# --- the same effect on every node -------------------------------------------------------

FIRST_NEW_JOB = "select id from jobs where queue = 1 and state = 'new' limit 1"
STATISTICS = (
    "insert into sqlite_stat1 values ('jobs', 'by_queue', '200 2 1'),"
    " ('jobs', 'by_state', '200 200 1')"
)


@pytest.fixture
def jobs(db):
    db.run(
        "create table jobs (id integer primary key, queue, state, priority, due)",
        "create index by_queue on jobs (queue, priority)",
        "create index by_state on jobs (state, due)",
        "analyze sqlite_master",
        f"{ENDLESS} insert into jobs select i, i % 50, 'new', i, -i from n limit 200",
    )
    return db


def plans_before_and_after_a_restart(db, options):
    before = db.run(FIRST_NEW_JOB, options=options).rows
    db.machine.commit({})
    db.reopen()
    return before, db.run(FIRST_NEW_JOB, options=options).rows


@pytest.mark.parametrize("options", [LEVEL_7, LEVEL_8])
@pytest.mark.parametrize(
    "statements",
    [[STATISTICS], ["analyze", "delete from sqlite_stat1"], ["analyze", "drop table sqlite_stat1"]],
)
def test_a_plan_does_not_depend_on_when_the_connection_was_opened(jobs, statements, options):
    for statement in statements:
        jobs.run(statement, options=options)

    before, after = plans_before_and_after_a_restart(jobs, LEVEL_8)

    assert before == after


def test_statistics_that_were_rolled_back_do_not_choose_the_plan(jobs):
    with pytest.raises(sqlite3.OperationalError):
        jobs.run("analyze", "selec")

    before, after = plans_before_and_after_a_restart(jobs, LEVEL_8)

    assert before == after


def test_calls_of_level_7_are_executed_as_in_their_release(jobs):
    jobs.run(STATISTICS, "create table time (v)", "create index i on time (v)", options=LEVEL_7)

    assert ([(151,)], [(1,)]) == plans_before_and_after_a_restart(jobs, LEVEL_7)
    assert jobs.run("insert into t values (0, 0)", options=LEVEL_7).lastrowid is None
    with pytest.raises(sqlite3.NotSupportedError):
        jobs.run("select time('now')", options=LEVEL_7)


def test_a_call_for_another_version_of_sqlite_is_not_executed(tmp_path):
    machine = SqliteMachine(foreign_keys=False, sqlite_version=3099)
    machine.open(tmp_path)
    call = SqlCodec(None).build_call("execute", ("create table t (v)", []), {"sqlite": 3040})

    with closing(machine), pytest.raises(LetoError, match=r"a write for SQLite 3\.40"):
        machine.apply(call.body, NOW_MS)


def test_the_rowid_0_is_reported_only_if_it_was_inserted(db):
    db.run("create table w (k primary key) without rowid")

    assert 0 == db.run("insert into t values (0, 0)", "update t set v = 5 where id = 0").lastrowid
    assert db.run("update t set v = 6 where id = 0").lastrowid is None
    assert db.run("insert into w values (1)").lastrowid is None


def test_a_named_parameter_that_is_not_used_may_have_any_type(db):
    assert [(1,)] == db.run(("select :value", {"value": 1, "v": []})).rows
    with pytest.raises(sqlite3.ProgrammingError, match="'v'"):
        db.run(("select :v", {"v": []}))


def test_a_query_may_list_a_table(db):
    assert "t" == db.query("pragma table_list('t')")[0][1]


def test_a_cached_statement_is_still_checked_after_many_others(db):
    insert = "insert into t values (?, null)"
    db.run((insert, [2]))
    for number in range(300):
        with pytest.raises(sqlite3.OperationalError):
            db.run(f"insert into t values (missing{number}, 0)")

    with pytest.raises(sqlite3.NotSupportedError, match="at random"):
        db.run((insert, [ROWID_MAX]))


def test_the_work_for_a_statement_does_not_grow_with_the_schema(db):
    def count_statements():
        executed = []
        db.machine._writer._connection.set_trace_callback(executed.append)
        db.run("create table if not exists t (v)", *["insert into t (v) values (null)"] * 100)
        return len(executed)

    with_one_table = count_statements()
    db.run(*[f"create table t{number} (v)" for number in range(300)])

    assert count_statements() <= with_one_table + 1


def test_semicolons_in_strings_and_comments_do_not_end_a_statement(monkeypatch):
    checked, is_complete = [], sqlite3.complete_statement
    monkeypatch.setattr(
        sqlite3, "complete_statement", lambda sql: checked.append(sql) or is_complete(sql)
    )
    statements = ["select ';;''', \";\", [;] /* ; */;", " -- ;\nselect 2;", " select 'a;;"]

    assert statements == split_script("".join(statements))
    assert statements[:2] == checked


# --- foreign keys ------------------------------------------------------------------------

WITHOUT_KEYS = {"sqlite": 0, "foreign_keys": False}
REBUILD = (
    "pragma foreign_keys = off",
    "create table new_users (id integer primary key, name not null default '')",
    "insert into new_users (id) select id from users",
    "drop table users",
    "alter table new_users rename to users",
)


@pytest.fixture
def shop(open_database):
    shop = open_database("shop", foreign_keys=True)
    shop.run(
        "create table users (id integer primary key)",
        "create table orders (user references users on delete cascade)",
        "insert into users values (1)",
    )
    shop.machine.commit({b"applied": b"1"})
    return shop


def test_a_table_is_rebuilt_without_losing_its_children(shop):
    shop.run("insert into orders values (1)")

    shop.run(*REBUILD, options=WITHOUT_KEYS)

    assert [(1,)] == shop.query("select * from orders")
    with pytest.raises(sqlite3.IntegrityError):
        shop.run("insert into orders values (2)")


@pytest.mark.parametrize("calls_before_next_crash", range(4))
def test_calls_that_were_committed_early_take_effect_once(shop, calls_before_next_crash):
    def fail():
        with pytest.raises(sqlite3.OperationalError, match="no such column"):
            shop.run("select name from users")

    def order():
        orders.append(shop.run("insert into orders values (1)").lastrowid)

    orders, calls = [], [order, fail, lambda: shop.run(*REBUILD, options=WITHOUT_KEYS)]
    for call in calls:
        call()
    shop.reopen()
    assert {b"applied": b"1"} == shop.notes
    for call in calls[:calls_before_next_crash]:
        call()
    shop.machine.commit({})
    shop.reopen()
    for call in (*calls[calls_before_next_crash:], order):
        call()

    assert [1, 1, 2] == orders
    assert [(2,)] == shop.query("select count(*) from orders")


def test_a_setting_that_is_ignored_is_reported(db, caplog):
    db.machine.close()
    db.machine = SqliteMachine(foreign_keys=True)

    db.machine.open(db.directory)

    assert "foreign_keys=True is ignored" in caplog.text


# --- imports -----------------------------------------------------------------------------


def test_a_schema_that_was_accepted_opens_again_and_can_be_copied(db, open_database, tmp_path):
    db.run("create virtual table docs_leto using fts5(text)")
    db.machine.commit({b"note": b""})
    db.machine.freeze()(tmp_path / "copy")

    db.reopen()

    assert {b"note": b""} == open_database("b").machine.install(tmp_path / "copy")


def test_a_file_with_a_damaged_index_is_not_imported(db, tmp_path):
    script = "create table d (v); create index i on d (v); insert into d values ('marker-a')"
    file = make_file(tmp_path / "app.db", script)
    file.write_bytes(file.read_bytes().replace(b"marker-a", b"marker-b", 1))

    with pytest.raises(sqlite3.DatabaseError, match="initial file is damaged: row 1 missing"):
        db.machine.install(file)


def test_rows_that_break_a_constraint_are_no_damage(db, tmp_path):
    script = """
        create table c (v check (v > 0), w); pragma ignore_check_constraints = on;
        insert into c values (0, null); pragma writable_schema = on;
        update sqlite_master set sql = replace(sql, ', w', ', w not null')"""

    db.machine.install(make_file(tmp_path / "app.db", script))

    assert [(0, None)] == db.query("select * from c")


@pytest.mark.parametrize(
    "column, reason",
    [
        ("default (lower(hex(randomblob(16))))", "randomblob()"),
        ("default (datetime('now', 'localtime'))", "time zone"),
        ("collate folded unique", "no such collation sequence: folded"),
        ("default current_timestamp check (v in ('cet', 'utc'))", None),
    ],
)
def test_an_import_names_the_tables_that_cannot_be_written(db, tmp_path, caplog, column, reason):
    with closing(sqlite3.connect(tmp_path / "app.db")) as old:
        old.create_collation("folded", lambda _a, _b: 0)
        old.execute(f"create table people (v text {column})")

    db.machine.install(tmp_path / "app.db")

    assert (reason is not None) == ("name=people" in caplog.text)
    assert (reason or "") in caplog.text


# --- digests -----------------------------------------------------------------------------


def digest_of(db):
    db.machine.apply(SqlCodec(None).build_call("compare", ("name",), {}).body, NOW_MS)
    return db.machine.comparison.digest.result()


def test_a_digest_depends_on_the_data_and_not_on_the_commits(open_database):
    often, once = open_database("a"), open_database("b")
    for statement in (
        "create virtual table f using fts5 (v)",
        "create table w (k primary key, v, g as (k + 1)) without rowid",
        *[f"insert into f values ('word{number}')" for number in range(40)],
        "insert into w values (1, cast(x'ff' as text))",
    ):
        once.run(statement)
        often.run(statement)
        often.machine.commit({b"note": statement.encode()})

    digests = [digest_of(once), digest_of(often)]
    for change in ("update w set v = x'ff'", "update f set v = '' where rowid = 1", "drop table f"):
        often.run(change)
        digests.append(digest_of(often))

    assert digests[0] == digests[1]
    assert 4 == len(set(digests) - {"damaged"})


STATEMENTS = [
    "create virtual table f using fts5 (v)",
    "create virtual table r using rtree (id, low, high)",
    "create table u (v)",
    "create index i on u (v)",
    "insert into f values ('a b')",
    "insert into r values (null, 1, 2)",
    "insert into u select count(*) from f('a')",
    "delete from f where rowid = 1",
    "alter table f rename to g",
    "drop table f",
    "drop table r",
    "drop table u",
    "analyze",
    "selec",
]


@pytest.mark.extended
@pytest.mark.parametrize("seed", thorough_except(range(10), 0, 1, 2, 3))
def test_results_do_not_depend_on_commits_or_restarts(open_database, seed):
    def run(db, statements):
        try:
            return db.run(*statements)
        except sqlite3.Error as error:
            return type(error)

    rng, steady, restarted = random.Random(seed), open_database("a"), open_database("b")
    for _ in range(60):
        statements = rng.choices(STATEMENTS, k=rng.choice([1, 1, 2, 3]))

        assert run(steady, statements) == run(restarted, statements), statements

        if rng.random() < 0.3:
            restarted.machine.commit({})
            restarted.reopen()
    assert "damaged" != digest_of(steady) == digest_of(restarted)
