"""The formats of backup files, and files with a right checksum that Leto has not written."""

import json
import sys
from hashlib import sha256

import pytest

from leto_adapters.archive.folders import Folder
from leto_adapters.commands import check, export, restore
from leto_adapters.errors import Failed
from leto_adapters.restoring.bases import archived_base
from leto_adapters.stored_files.backup_file import read_backup, write_backup
from tests.released.test_backups import COMPRESSED

FIELDS = {"cluster_id": "1f", "node": "a", "index": 1, "unix_ms": 1, "keys": 0, "command_level": 1}
INVALID = "its header or a chunk is invalid; use a different backup"


def encode(version, header, body=b""):
    return b"leto-backup %d %b\n%b" % (version, json.dumps(header).encode(), body)


CONTENTS = {
    "no JSON": b"leto-backup 1 x\n",
    "no text": b"leto-backup 1 \xff\n",
    "nested too deeply": b"leto-backup 1 %b\n" % (b"[" * 100_000),
    "no fields": encode(1, {}),
    "a list for one shard": encode(1, [FIELDS]),
    "a word for a number": encode(1, FIELDS | {"index": "last"}),
    "no shards": encode(2, []),
    "a number for the shards": encode(2, 5),
    "a chunk of a third shard": encode(2, [FIELDS, FIELDS], b"\0\2\0\0\0\1x"),
    "a chunk that is not compressed": encode(3, [FIELDS], b"\0\0\0\0\0\1x"),
    "a part of a frame": COMPRESSED.read_bytes()[:-33],
    "a part of a chunk's header": encode(3, [FIELDS], b"\0"),
}


@pytest.mark.parametrize("case", CONTENTS)
def test_invalid_content_is_reported_in_one_line(tmp_path, capsys, case):
    path = tmp_path / "backup"
    path.write_bytes(CONTENTS[case] + sha256(CONTENTS[case]).digest())

    assert 1 == restore.main([str(path), "-raftdir", str(tmp_path / "data"), "-id", "a"])
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith(f"{path} is damaged: {INVALID}")
    assert 1 == check.main([str(path)])


@pytest.mark.parametrize(
    "levels, version", [([13], 1), ([12, 12], 2), ([14, 12], 2), ([14], 3), ([14, 14], 3)]
)
def test_a_backup_is_compressed_only_if_all_nodes_can_read_that(tmp_path, levels, version):
    path, snapshot = tmp_path / "backup", b"session" * 10_000
    descriptions = [FIELDS | {"command_level": level} for level in levels]

    backups = write_backup(path, descriptions, [(shard, snapshot) for shard in range(len(levels))])

    assert path.read_bytes().startswith(b"leto-backup %d " % version)
    assert (version == 3) == (path.stat().st_size < len(snapshot))
    assert [snapshot] * len(levels) == [b"".join(each.read_chunks()) for each in backups]


DAMAGES = {
    "a changed byte": lambda data: data[:-40] + bytes([data[-40] ^ 1]) + data[-39:],
    "no last byte": lambda data: data[:-1],
    "half of a chunk": lambda data: data[:-80],
    "only the header": lambda data: data[: data.index(b"\n") + 1],
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_each_command_rejects_a_damaged_compressed_backup(tmp_path, capsys, damage):
    path = tmp_path / "backup"
    path.write_bytes(DAMAGES[damage](COMPRESSED.read_bytes()))

    assert 1 == restore.main([str(path), "-raftdir", str(tmp_path / "data"), "-id", "a"])
    assert 1 == check.main([str(path)])
    assert 1 == export.main([str(tmp_path / "dump.rdb"), "--from", str(path)])
    assert 3 == "".join(capsys.readouterr()).count("is damaged: its checksum does not match")


@pytest.mark.parametrize("level", [12, 14])
def test_a_backup_that_is_truncated_after_its_verification_is_reported(tmp_path, level):
    path = tmp_path / "backup"
    (backup,) = write_backup(path, [FIELDS | {"command_level": level}], [(0, b"a"), (0, b"b")])
    path.write_bytes(path.read_bytes()[:-33])  # the checksum has 32 bytes

    with pytest.raises(Failed, match="has changed since its checksum was verified"):
        list(backup.read_chunks())


def test_a_recovery_estimates_its_memory_from_the_uncompressed_size(tmp_path):
    folder = Folder.for_node(tmp_path, "a", 1, 1)
    folder.create()
    write_backup(folder.backup_path(1, 1), [FIELDS | {"command_level": 14}], [(0, bytes(100_000))])

    (archived,) = folder.read_catalog().backups

    assert archived.size_bytes < 1_000
    assert 100_000 == archived_base(folder.path, archived).measure_bytes()


def test_a_python_without_zstandard_does_not_compress_and_says_what_it_lacks(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "compression.zstd", None)

    write_backup(tmp_path / "backup", [FIELDS | {"command_level": 14}], [(0, b"data")])

    assert (tmp_path / "backup").read_bytes().startswith(b"leto-backup 1 ")
    with pytest.raises(Failed, match="is compressed; use a Python that has the module"):
        read_backup(COMPRESSED)
