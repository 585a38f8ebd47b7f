"""An import's temporary files in the data directory leave the node its disk reserve."""

import shutil
import tempfile
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from leto_adapters.errors import Failed
from leto_adapters.importing.scratch import Scratch
from leto_adapters.importing.spool import Spool


def test_the_usual_directory_comes_first(tmp_path):
    with closing(Spool(Scratch(tmp_path / "missing", lambda: 1 << 60))) as spool:
        spool.write(b"data")

        assert b"data" == spool.read(0)


def test_a_spool_in_the_data_directory_stops_before_the_reserve(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "gettempdir", Mock(side_effect=FileNotFoundError))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=2_000))
    with closing(Spool(Scratch(tmp_path, lambda: 1_000))) as spool:
        spool.write(bytes(100))

        with pytest.raises(Failed, match="disk reserve"):
            spool.write(bytes(900))

        assert bytes(100) == spool.read(0)


def test_a_failed_write_is_not_taken_for_a_lost_connection(tmp_path):
    (tmp_path / "file").touch()

    with (tmp_path / "file").open("rb") as file, pytest.raises(Failed, match="TMPDIR"):
        Scratch().write(file, b"data", 0)
