"""Tests of the error that `leto import` prints for a file that is damaged or too new."""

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


UNKNOWN_TYPE = b"\x40\x03key\x00\xff" + bytes(8)
WRONG_CHECKSUM = b"\x00\x03key\x05value\xff" + b"checksum"


@pytest.mark.parametrize(
    "content, verdict",
    [
        (b"REDIS0015" + UNKNOWN_TYPE, "too new"),
        (b"VALKEY081" + UNKNOWN_TYPE, "too new"),
        (b"REDIS0014" + UNKNOWN_TYPE, "damaged"),
        (b"VALKEY080" + UNKNOWN_TYPE, "damaged"),
        (b"REDIS0015" + WRONG_CHECKSUM, "damaged"),
    ],
)
def test_a_dump_is_too_new_if_a_newer_version_cannot_be_read(content, verdict, tmp_path, capsys):
    path = tmp_path / "dump.rdb"
    path.write_bytes(content)

    (line,) = failed_import(path, capsys)

    assert line.startswith(f"leto import: {path} is {verdict}, so ")
    assert (verdict == "too new") == line.endswith("as missing, and does not copy them")
