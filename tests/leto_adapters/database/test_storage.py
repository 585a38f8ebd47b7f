"""The state machine alone: its tree of pages, its commits, and its copies."""

import random
import sqlite3
from concurrent.futures import wait
from contextlib import closing

import pytest

from leto_adapters.database import PageDamaged
from leto_adapters.database.storage.commits import CommitPart, Verdict
from leto_adapters.database.storage.copies import export_database, verify_store
from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.database.storage.store import Snapshot
from leto_adapters.database.storage.tree import EMPTY_PAGE, PAGE_BYTES


class Replica:
    def __init__(self, directory):
        directory.mkdir()
        self.directory, self.machine = directory, PageMachine()
        self.machine.open(directory)

    def parts(self, new_id, *batches, page_count=1 << 20):
        head = self.machine.visible.head
        return [
            CommitPart(
                base_number=head.number,
                base_id=head.version_id,
                new_id=new_id.ljust(16),
                part_number=number,
                is_last=number == len(batches) - 1,
                size_bytes=page_count * PAGE_BYTES,
                pages={page: text.ljust(PAGE_BYTES) for page, text in batch.items()},
            )
            for number, batch in enumerate(batches)
        ]

    def apply(self, *parts):
        while (checkpoint := self.machine.prepare_to_write()) is not None:
            wait([checkpoint])
        verdicts = [Verdict(self.machine.apply(part.encode(), 0)[:1]) for part in parts]
        self.machine.commit({})
        return verdicts

    def read(self, *numbers):
        with closing(Snapshot()) as snapshot:
            snapshot.begin(self.machine.visible.file)
            return [snapshot.read(number).rstrip(b" \0") for number in numbers]

    def edit_store(self, sql, *parameters):
        with closing(sqlite3.connect(self.machine.visible.file)) as store, store:
            return store.execute(sql, parameters).fetchall()

    def copy_to(self, other):
        self.machine.freeze()(self.directory.with_suffix(".copy"))
        return other.machine.adopt_snapshot(self.directory.with_suffix(".copy"))


@pytest.fixture
def replicas(tmp_path):
    replicas = Replica(tmp_path / "a"), Replica(tmp_path / "b")
    yield replicas
    for replica in replicas:
        replica.machine.close()


@pytest.fixture
def replica(replicas):
    return replicas[0]


@pytest.mark.parametrize("seed", range(2))
def test_readers_see_whole_transactions_through_staging_truncation_and_copies(replicas, seed):
    rng, model, (replica, other) = random.Random(seed), {}, replicas
    numbers = [0, 1, 2, 255, 256, 257, 511, 65535, 65536, 65537, 1 << 24]
    for step in range(60):
        page_count = rng.choice([*[1 << 25] * 20, *(number + 1 for number in numbers)])
        batches = [
            {n: rng.randbytes(4).hex().encode() for n in rng.sample(numbers, 3) if n < page_count}
            for _ in range(rng.choice([1, 1, 2, 3]))
        ]
        *staged, last = replica.parts(b"%d" % step, *batches, page_count=page_count)
        assert [Verdict.STAGED] * len(staged) == replica.apply(*staged)
        if rng.random() < 0.2:
            replica.copy_to(other)
            replica, other = other, replica
        assert [model.get(number, b"") for number in numbers] == replica.read(*numbers)
        if rng.random() < 0.8:
            assert [Verdict.COMMITTED] == replica.apply(last)
            model = {number: text for number, text in model.items() if number < page_count}
            for batch in batches:
                model |= batch


def test_a_repeated_commit_gets_its_first_verdict(replica, monkeypatch):
    monkeypatch.setattr("leto_adapters.database.storage.store.HISTORY_SLOTS", 2)
    [winner], [loser] = replica.parts(b"winner", {0: b"won"}), replica.parts(b"loser", {0: b"lost"})

    assert [Verdict.COMMITTED, Verdict.CONFLICT] * 2 == replica.apply(winner, loser, winner, loser)
    for new_id in (b"second", b"third"):
        replica.apply(*replica.parts(new_id, {1: new_id}))
    assert [Verdict.FORGOTTEN] * 2 == replica.apply(winner, loser)
    assert [b"won"] == replica.read(0)


@pytest.mark.parametrize("skipped", range(3))
def test_passing_over_one_part_drops_its_whole_transaction(replica, skipped):
    parts = replica.parts(b"large", {0: b"a"}, {1: b"a"}, {2: b"a"})
    del parts[skipped]

    assert Verdict.COMMITTED not in replica.apply(*parts)
    assert [Verdict.COMMITTED] == replica.apply(*replica.parts(b"next", {3: b"b"}))
    assert [b"", b"", b"", b"b"] == replica.read(0, 1, 2, 3)


def test_the_parts_of_two_transactions_never_mix(replica):
    first = replica.parts(b"first", {0: b"a"}, {1: b"a"}, {2: b"a"})
    second = replica.parts(b"second", {1: b"b"}, {3: b"b"})

    verdicts = replica.apply(first[0], first[1], first[1], second[0], first[2], second[1])

    assert [*[Verdict.STAGED] * 4, Verdict.CONFLICT, Verdict.COMMITTED] == verdicts
    assert [b"", b"b", b"", b"b"] == replica.read(0, 1, 2, 3)


@pytest.mark.parametrize("damage", ["garbled", "missing", "outdated", "outdated with its checksum"])
def test_a_wrong_page_is_neither_read_nor_copied(replicas, damage):
    replica, other = replicas
    replica.apply(*replica.parts(b"old", {7: b"old"}))
    old_rows = replica.edit_store("select * from blocks order by key desc")
    replica.apply(*replica.parts(b"new", {7: b"new"}))
    reports = []
    replica.machine.on_damage = reports.append
    if damage == "garbled":
        replica.edit_store(
            "update blocks set content = ? where key = ?", EMPTY_PAGE, old_rows[0][0]
        )
    elif damage == "missing":
        replica.edit_store("delete from blocks where key = ?", old_rows[0][0])
    else:
        for row in old_rows[: 1 if damage == "outdated" else 2]:
            replica.edit_store("replace into blocks values (?, ?)", *row)

    for use in (
        lambda: replica.read(7),
        lambda: verify_store(replica.machine.visible.file),
        lambda: replica.copy_to(other),
    ):
        with pytest.raises(PageDamaged):
            use()
    assert 1 == len(reports)


@pytest.mark.parametrize("method", ["adopt_snapshot", "install"])
def test_a_snapshot_stays_intact_while_its_copy_is_in_use(replicas, tmp_path, method):
    (replica, other), file = replicas, tmp_path / "snapshot"
    replica.apply(*replica.parts(b"first", {0: b"a", 300: b"b"}))
    replica.machine.commit({b"note": b"value"})
    replica.machine.freeze()(file)
    content = file.read_bytes()

    notes = getattr(other.machine, method)(file)
    other.apply(*other.parts(b"second", {0: b"c"}))

    assert {b"note": b"value"} == notes
    assert [b"c", b"b"] == other.read(0, 300)
    assert 0o600 == other.machine.visible.file.stat().st_mode & 0o777
    assert content == file.read_bytes()


def test_a_small_transaction_is_compressed(replica):
    [part] = replica.parts(b"id", {0: b"header", 1: b"row"})

    assert len(part.encode()) < 300


def test_an_ordinary_database_is_imported_with_its_wal_and_exported(replica, tmp_path):
    with closing(sqlite3.connect(tmp_path / "app #1.db")) as running:
        running.executescript("""
            pragma page_size = 512; pragma journal_mode = wal;
            create table _leto_notes (key, value); create table t (v); insert into t values (1)""")
        assert {} == replica.machine.install(tmp_path / "app #1.db")

    with (tmp_path / "exported.db").open("wb") as file:
        export_database(replica.machine.visible.file, file.write)

    with closing(sqlite3.connect(tmp_path / "exported.db")) as exported:
        assert [("t", 1)] == exported.execute("select name, v from sqlite_master, t").fetchall()
        assert [("ok",)] == exported.execute("pragma integrity_check").fetchall()


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(3))
def test_reclaiming_leaves_exactly_the_blocks_in_use_and_changes_no_checksum(replicas, seed):
    rng, (replica, other), pending = random.Random(seed), replicas, []
    numbers = [0, 1, 255, 256, 511, 700, 65536]
    for step in range(50):
        if not pending or rng.random() < 0.2:
            count = rng.choice(numbers) + 1
            pages = [number for number in numbers if number < count]
            batches = [{rng.choice(pages): b"%d" % step} for _ in range(rng.randint(1, 4))]
            pending = replica.parts(b"%d" % step, *batches, page_count=count)
        part = pending.pop(0)
        assert other.apply(part) == replica.apply(part)
        if rng.random() < 0.2:
            replica.machine.close()
            replica.machine.open(replica.directory)
        if rng.random() < 0.5:
            replica.machine.reclaim()
            continue

        while replica.machine.reclaim() or replica.machine.reclaim():
            pass

        with closing(Snapshot()) as snapshot:
            head = snapshot.begin(replica.machine.visible.file)
            used = {*snapshot.tree.rows(head.root), *snapshot.tree.rows(head.staged_root)}
        assert other.machine.visible.head == head
        assert used == set(replica.edit_store("select * from blocks"))
