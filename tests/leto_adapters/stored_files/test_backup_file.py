"""The formats of backup files, and files with a right checksum that Leto has not written."""

import json
from hashlib import sha256

import pytest

from leto_adapters.commands import check, restore
from leto_adapters.stored_files.backup_file import write_backup

FIELDS = {"cluster_id": "1f", "node": "a", "index": 1, "unix_ms": 1, "keys": 0, "command_level": 1}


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
}


@pytest.mark.parametrize("case", CONTENTS)
def test_an_invalid_header_is_reported_in_one_line(tmp_path, capsys, case):
    path = tmp_path / "backup"
    path.write_bytes(CONTENTS[case] + sha256(CONTENTS[case]).digest())

    assert 1 == restore.main([str(path), "-raftdir", str(tmp_path / "data"), "-id", "a"])
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith(f"{path} is damaged: its header is invalid; use a different backup")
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
