"""Append-only files whose manifest does not say what to load."""

import pytest

from leto_adapters.errors import Failed
from leto_adapters.importing.files import DataFiles

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    "manifest, complaint",
    [
        ("", "0 base files and 0 incremental files"),
        ("file a seq 1 type h", "0 base files and 0 incremental files"),
        ("file a seq 1 type b\nfile b seq 2 type b", "2 base files"),
        ("file a seq 1 type", "invalid line"),
        ("file a seq one type i", "invalid line"),
        ("file a type i", "invalid line"),
    ],
)
def test_an_invalid_manifest_is_rejected(tmp_path, manifest, complaint):
    (tmp_path / "appendonly.aof.manifest").write_text(manifest)
    for name in "ab":
        (tmp_path / name).touch()

    with pytest.raises(Failed, match=complaint):
        DataFiles(tmp_path)


@pytest.mark.parametrize("names, count", [("", "no"), ("ab", "2")])
def test_a_directory_needs_exactly_one_manifest(tmp_path, names, count):
    for name in names:
        (tmp_path / f"{name}.manifest").write_text("file a seq 1 type i")

    with pytest.raises(Failed, match=f"has {count} manifests"):
        DataFiles(tmp_path)
