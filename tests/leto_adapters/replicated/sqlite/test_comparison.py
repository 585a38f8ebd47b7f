"""The digest by which nodes compare their databases."""

import sqlite3
from contextlib import closing

import pytest

from leto_adapters.replicated.sqlite.comparison import digest_database

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("failing_statement", ["pragma integrity_check", "select _rowid_"])
def test_a_failed_read_gives_no_digest_that_could_outvote_a_node(failing_statement):
    class FailingConnection(sqlite3.Connection):
        def execute(self, sql, *parameters):
            if sql.startswith(failing_statement):
                error = sqlite3.OperationalError("disk I/O error")
                error.sqlite_errorcode = sqlite3.SQLITE_IOERR
                raise error
            return super().execute(sql, *parameters)

    with closing(sqlite3.connect(":memory:", factory=FailingConnection)) as connection:
        connection.executescript("create table t (v); insert into t values (1)")

        with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
            digest_database(connection)
