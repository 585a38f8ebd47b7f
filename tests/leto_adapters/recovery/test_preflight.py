"""What `leto recover` finds out about a rollback's later steps before it asks for a stop."""

import re
import shutil

import attrs
import pytest

from leto.resp import OK
from leto_adapters.archive.folders import format_time
from leto_adapters.commands import restore
from leto_adapters.recovery import preflight


def pass_moment(site):
    """Return a moment that the archive has."""
    site.archive_all()
    site.world.run(1_000)
    moment = format_time(site.world.unix_ms)
    site.world.run(1_000)
    for position in range(len(site.shards)):
        site.write(position, 3)
    site.archive_all()
    return moment


def test_no_node_is_stopped_if_the_first_would_not_start_again(new_site):
    site = new_site(1)
    moment = pass_moment(site)
    site.machines[0].node.status.reload_error = "node.key is missing"

    plan = site.plan("--before", moment)

    assert ("refused", []) == (plan["result"], plan["steps"])
    assert "id1 would not start again" in plan["needs"][0]


def test_no_node_is_stopped_if_its_files_cannot_be_replaced(new_site, monkeypatch):
    site = new_site(1)
    moment = pass_moment(site)
    monkeypatch.setattr(preflight.os, "access", lambda *_: False)  # root ignores modes

    plan = site.plan("--before", moment, "--no-preview")

    assert [] == plan["steps"]
    assert "cannot be replaced" in plan["needs"][0]


def test_the_plan_names_a_node_that_would_not_find_its_cluster_again(new_site):
    site = new_site(3)
    machine = site.machines[2]
    site.stop(machine)
    machine.settings = attrs.evolve(machine.settings, join=None)
    site.start(machine)

    _single_copy, note = site.plan("--before", pass_moment(site))["notes"]

    assert note.startswith("id3 has started without 127.0.0.1:1379 in -join")


@pytest.mark.parametrize("has_expired", [False, True])
def test_another_machine_restores_from_its_own_archive_or_gets_the_copy(new_site, has_expired):
    site = new_site(1, 2)
    site.local_names, site.retention_ms = {"id1"}, 1 if has_expired else 10**15
    moment, copy = pass_moment(site), site.root / "copy"
    folder = site.folder_of(site.machines[2]).path
    own_path = site.machines[2].node.status.archive_folder = f"/there/{folder.name}"
    shutil.move(folder, copy / folder.name)
    shutil.rmtree(site.folder_of(site.machines[1]).path)

    refusal = site.plan("--before", moment)
    plan = site.plan(str(copy), "--before", moment)

    assert "`scp -rp 127.0.0.1:/there archive-of-id3`" in refusal["needs"][0]
    (step,) = [each for each in plan["steps"] if each["action"] == "rebuild" and each["manual"]]
    expected = ("id2", str(copy / folder.name)) if has_expired else ("id3", own_path)
    assert expected == (step["node"], step["commands"][1][2])
    assert has_expired == any("before you stop a node" in note for note in plan["notes"])
    assert plan["losses"][-1].endswith("are lost, as are any later ones")


def test_the_writes_between_the_copy_and_the_stop_are_recorded_as_given_up(new_site):
    site = new_site(1)
    site.local_names, site.retention_ms = set(), 10**15
    moment, (machine,) = pass_moment(site), site.machines
    machine.node.status.archive_folder = str(site.folder_of(machine).path)
    copies = site.paths = [str(shutil.copytree(site.archive, site.root / "copy"))]
    site.run("--before", moment)
    site.write(0, 4)
    site.archive_all()
    site.write(0, 5)  # only the data directory has this one
    site.stop(machine)
    site.paths = copies

    assert "recovered" == site.recover("--before", moment)["result"]

    site.local_names = {machine.name}
    assert [] == site.plan(str(site.archive))["notes"]


def test_the_plan_names_a_flush_that_it_would_undo_in_only_one_shard(new_site):
    site = new_site(1, 1)
    pass_moment(site)
    for machine in site.machines:
        site.world.run(30)
        moment = format_time(site.world.unix_ms)
        assert OK == site.execute(machine, "flushall")
    site.archive_all()

    (note,) = site.plan("--before", moment)["notes"]
    plan = site.plan("--before", re.search(r"FLUSHALL .* --before (\S+)", note)[1])

    assert [] == plan["notes"]
    assert ["id1 gets 4 keys", "id2 gets 4 keys"] == [text[:15] for text in plan["restored_data"]]


def test_a_restore_by_hand_explains_both_flags_for_a_shard(new_site, capsys):
    site = new_site(1, 1)
    site.archive_all()

    assert 1 == restore.main([str(site.archive), f"-raftdir={site.root}/new", "-id=id2"])

    assert re.search("lost shard.* --slots.* separate copy.* --slot", capsys.readouterr().err)


@pytest.fixture
def split_site(new_site):
    """Two shards, whose archive also has the folders from before the split."""
    site = new_site(2)
    site.archive_all()
    site.split(site.machines[1:])
    site.shards = [site.machines[:1], site.machines[1:]]
    site.write(0, 4)
    return site


def test_a_folder_that_ends_at_a_split_does_not_stand_in_for_a_remote_archive(split_site):
    site = split_site
    moment, folder = pass_moment(site), site.folder_of(site.machines[0]).path
    site.machines[0].node.status.archive_folder = f"/there/{folder.name}"
    shutil.rmtree(folder)

    plan = site.plan("--before", moment)

    assert [] == plan["steps"]
    assert "pass archive-of-id1 to this command" in plan["needs"][0]


def test_after_a_rollback_the_state_before_a_split_is_not_offered(split_site):
    site = split_site
    assert "recovered" == site.recover("--before", pass_moment(site))["result"]

    site.paths, site.local_names = list(map(str, site.archive.glob("id2-*"))), set()

    assert [] == site.plan()["notes"]


@pytest.mark.extended
def test_a_node_that_moved_in_a_split_is_not_restored_into_both_shards(split_site):
    site = split_site
    site.archive_all()
    for machine in site.machines:
        site.wipe(machine)
    site.paths, site.local_names = list(map(str, site.archive.glob("id2-*"))), {"id2"}

    result = site.recover()

    assert "refused" == result["result"]
    assert "pass a newer archive or backup of that shard" in result["needs"][0]
    site.paths.append(str(site.archive))
    assert "recovered" == site.recover()["result"]
    assert [0, 1, 2, 4] == site.read(0, 5)  # 4 is from after the split
