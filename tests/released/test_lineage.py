"""The record of a recovery is understood as command level 9 has stored it.

`lineage-0.5/` is never written again. Three nodes had 3 keys, and id2 and id3 got 27 more. Then id1
continued alone, the others joined again, and 2 keys were added. The files are those of id2. Only
`id2-restarted` uses the kinds of records and entries that an older release rejects. `excluded` is
from another cluster: its node has learned that a forced recovery has continued without it.
"""

from pathlib import Path

import pytest

from leto_adapters.commands import restore
from leto_adapters.restoring.sources import read_directory

FILES = Path(__file__).parent / "lineage-0.5"
FIRST_ID, SECOND_ID = 0x299E27DDDFFA1BC9, 0xC67CD1DABD0D51C7


@pytest.mark.parametrize("name", ["id2", "id2-restarted"])
def test_a_data_directory_names_its_history(name):
    (branch,) = read_directory(FILES / name).lineage

    assert (SECOND_ID, FIRST_ID, 8) == (branch.history_id, branch.parent_id, branch.index)
    assert (((FIRST_ID, 8),), 2) == (branch.replaced, len(branch.excluded_ids))


@pytest.mark.parametrize("flags, key_count", [([], 5), ([f"--history={FIRST_ID:016x}"], 30)])
def test_both_histories_of_an_archive_are_restored(tmp_path, capsys, flags, key_count):
    assert 0 == restore.main([str(FILES / "archive"), *flags, f"-raftdir={tmp_path}", "-id=a"])

    assert f": {key_count} keys" in capsys.readouterr().out


def test_the_notice_of_an_exclusion_is_understood():
    assert read_directory(FILES / "excluded").is_excluded
