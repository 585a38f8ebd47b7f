"""The two ways to find the C functions of SQLite."""

import sqlite3
from pathlib import Path

import pytest

from leto_adapters import sqlite_api
from tools.native.hook import compile_sqlite_extension

EXPORTED = sqlite_api.exported_addresses()

pytestmark = pytest.mark.skipif(
    not hasattr(sqlite3.Connection, "enable_load_extension"), reason="Python loads no extensions"
)


@pytest.fixture
def hidden_symbols(monkeypatch, tmp_path):
    def fail():
        raise AttributeError("undefined symbol: sqlite3_vfs_find")

    monkeypatch.setattr(sqlite_api, "exported_addresses", fail)
    monkeypatch.setattr(sqlite_api, "EXTENSION", tmp_path / "extension.so")


@pytest.mark.extended
@pytest.mark.usefixtures("hidden_symbols")
def test_the_extension_finds_the_functions_that_a_python_hides():
    if not compile_sqlite_extension(
        Path(sqlite_api.__file__).with_suffix(".c"), sqlite_api.EXTENSION
    ):
        pytest.skip("there is no C compiler")

    addresses = sqlite_api._addresses.__wrapped__()

    assert sqlite_api._belong_to_sqlite3(addresses)
    assert 13 == len(set(addresses.values()))
    assert EXPORTED == addresses or not all(EXPORTED.values())


@pytest.mark.usefixtures("hidden_symbols")
def test_a_missing_extension_is_explained():
    with pytest.raises(sqlite3.NotSupportedError, match="without a C compiler"):
        sqlite_api._addresses.__wrapped__()
