"""`leto check` reports damage in the files of a state machine on disk."""

import sqlite3
from contextlib import closing

import pytest

from leto_adapters.commands.databases import check_machine
from leto_adapters.errors import Failed
from leto_adapters.replicated.disk.directory import MachineDirectory

pytestmark = pytest.mark.extended


@pytest.fixture
def directory(tmp_path):
    directory = MachineDirectory(tmp_path)
    directory.path.mkdir()
    return directory


def create_database(file):
    with closing(sqlite3.connect(file)) as connection:
        connection.executescript(
            "pragma page_size = 4096; create table t (v); insert into t values (1)"
        )
    return file


def test_only_the_newest_database_is_checked(tmp_path, directory):
    (directory.path / "database-9.db").write_bytes(b"left over")
    create_database(directory.path / "database-10.db")

    assert "its structure is intact" in check_machine(tmp_path)


@pytest.mark.parametrize("offset", [0, 4096], ids=["header", "table"])
def test_a_damaged_database_is_reported(tmp_path, directory, offset):
    with create_database(directory.path / "database-1.db").open("r+b") as file:
        file.seek(offset)
        file.write(b"\xff" * 16)

    with pytest.raises(Failed, match="is damaged"):
        check_machine(tmp_path)


def test_a_programs_own_files_are_not_checked_but_known_damage_is_reported(tmp_path, directory):
    (directory.path / "data").touch()
    assert "not checked" in check_machine(tmp_path)

    directory.mark_damaged("it differs from the others")

    with pytest.raises(Failed, match="is damaged: it differs from the others"):
        check_machine(tmp_path)
