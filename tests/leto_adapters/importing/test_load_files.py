"""Tests of the error that `leto import` prints for a damaged append-only file."""

from importlib import import_module

import pytest

from leto.resp import encode_requests


def failed_import(path, capsys):
    assert 1 == import_module("leto_adapters.commands.import").main([str(path), "-a", ":1"])
    return capsys.readouterr().err.splitlines()


@pytest.mark.parametrize(
    "write, complaint",
    [
        (b"SELECT", "names no database"),
        (b"SELECT x", "SELECT x names no database"),
        (b"SELECT -1", "names no database"),
        (b"EXPIRE a", "wrong number of arguments"),
        (b"SETEX a 1 b c", "wrong number of arguments"),
        (b"RESTORE a", "wrong number of arguments"),
        (b"NEW\x1b[2J \x1b[2J \x07", r"\x1b[2J"),
    ],
)
def test_a_damaged_write_is_reported_in_printable_text(write, complaint, tmp_path, capsys):
    path = tmp_path / "appendonly.aof"
    path.write_bytes(encode_requests([tuple(write.split())]))

    lines = failed_import(path, capsys)

    assert complaint in lines[0]
    assert all(map(str.isprintable, lines))


def test_a_damaged_manifest_is_reported(tmp_path, capsys):
    path = tmp_path / "appendonly.aof.manifest"
    path.write_bytes(b"file a\0b seq 1 type i\n")

    (line,) = failed_import(path, capsys)

    assert "invalid file name" in line
