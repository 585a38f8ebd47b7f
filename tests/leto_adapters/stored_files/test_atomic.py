import os
import stat

import pytest

from leto_adapters.stored_files import atomic
from leto_adapters.stored_files.atomic import atomic_write, replace_file


@pytest.mark.parametrize("options, expected", [({}, 0o600), ({"mode": 0o666}, 0o640)])
def test_a_file_has_its_permissions_before_its_content(tmp_path, request, options, expected):
    previous_umask = os.umask(0o027)
    request.addfinalizer(lambda: os.umask(previous_umask))

    with atomic_write(tmp_path / "file", **options) as (_, temporary_path):
        assert expected == stat.S_IMODE(temporary_path.stat().st_mode)

    assert expected == stat.S_IMODE((tmp_path / "file").stat().st_mode)


def test_a_failed_write_leaves_only_the_old_file(tmp_path):
    replace_file(tmp_path / "file", b"old")

    with pytest.raises(OSError, match="/file'"), atomic_write(tmp_path / "file"):
        raise OSError(28, "No space left on device")

    assert {"file": b"old"} == {path.name: path.read_bytes() for path in tmp_path.iterdir()}


def test_a_large_file_is_synced_in_pieces(tmp_path, monkeypatch):
    synced_sizes = []
    monkeypatch.setattr(atomic, "_BYTES_PER_SYNC", 100)
    monkeypatch.setattr(
        atomic, "sync_descriptor", lambda file, **_: synced_sizes.append(os.fstat(file).st_size)
    )

    with atomic.atomic_write(tmp_path / "backup") as (file, _):
        for _ in range(5):
            file.write(bytes(50))

    assert [100, 200, 250] == synced_sizes
