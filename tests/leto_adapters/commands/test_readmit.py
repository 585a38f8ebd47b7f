"""`leto readmit` deletes the notice of an exclusion, and nothing else."""

from contextlib import closing

from leto_adapters.commands import readmit
from leto_adapters.runtime.directory import DataDirectory


def test_only_a_stopped_and_excluded_node_is_readmitted(tmp_path, capsys):
    (tmp_path / "exclusion").write_text("000000000000004d n3\n")
    (tmp_path / "wal-1").touch()

    with closing(DataDirectory(tmp_path)):
        assert 1 == readmit.main([str(tmp_path)])
    assert 0 == readmit.main([str(tmp_path)])
    assert 1 == readmit.main([str(tmp_path / "missing")])

    assert ["LOCK", "wal-1"] == sorted(path.name for path in tmp_path.iterdir())
    assert "stop it first" in capsys.readouterr().err
