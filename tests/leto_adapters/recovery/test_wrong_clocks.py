"""Whatever the clocks have shown, a command asks, or names each history that it passes over."""

import json
import re
from contextlib import closing

import attrs
import pytest

from leto.resp import OK
from leto_adapters.commands import restore
from tests.leto_adapters.recovery.test_choices import NEWEST_LEVEL, restore_copy, write
from tests.support.sites import Site

pytestmark = pytest.mark.plain

DAY_MS = 86_400_000


@pytest.fixture(params=[8, 9], autouse=True)
def _level(request, monkeypatch):
    monkeypatch.setattr(NEWEST_LEVEL, request.param)


def run_restored(site, folder, index, *, days, numbers, name="id1"):
    """Restore a folder by hand, write to it with a shifted clock, and return its own folder."""
    with closing(Site(site.root / f"day{days}", [1], seed=100 + days)) as other:
        (machine,) = other.machines
        other.wipe(machine)
        machine.settings = attrs.evolve(machine.settings, name=name, join=None)
        other.archive, other.world.unix_ms = site.archive, site.world.unix_ms + days * DAY_MS
        target = [f"-raftdir={other.directory(machine)}", f"-id={name}"]
        assert 0 == restore.main([str(folder.path), f"--before-index={index}", *target])
        other.start(machine)
        other.world.run(3_000)
        write(other, numbers)
        new = other.folder_of(machine)
    record = attrs.evolve(new.read_record(), predecessor_id=folder.cluster_id)
    new.write_record(record, is_durable=False)
    return new


def lose_production(new_site):
    """Return a lost cluster with four keys, its folder, and the entry of its last key."""
    site = new_site(1)
    (machine,) = site.machines
    site.archive_all()
    write(site, [3])
    folder, index = site.folder_of(machine), machine.raft.last_applied
    site.wipe(machine)
    return site, folder, index


def assert_asks_or_names(site, capsys, history_id):
    capsys.readouterr()
    exit_code, output = restore_copy(site, site.archive), capsys.readouterr()
    plan = site.plan()
    name = f"{history_id:016x}"
    entries = re.compile(rf"entries \d+ to \d+ of the history {name}")

    assert f"- {name}" in output.err if exit_code else entries.search(output.out), output
    if plan["steps"]:
        assert entries.search(" ".join(plan["losses"])), plan
    else:
        assert name in json.dumps(plan["histories"])


def test_a_parent_does_not_outrank_a_rollback_whose_clock_was_behind(new_site):
    site, folder, index = lose_production(new_site)
    run_restored(site, folder, index, days=-1, numbers=[4])

    assert 1 == restore_copy(site, site.archive)
    assert [] == site.plan()["steps"]


@pytest.mark.parametrize("name", ["id1", "trial"])
def test_a_trial_whose_clock_was_ahead(new_site, capsys, name):
    site, folder, index = lose_production(new_site)
    site.local_names = set()
    run_restored(site, folder, index, days=1, numbers=[4], name=name)

    assert_asks_or_names(site, capsys, folder.cluster_id)


def test_an_abandoned_rollback_whose_clock_was_ahead(new_site, capsys):
    site, folder, index = lose_production(new_site)
    run_restored(site, folder, index + 1, days=2, numbers=[])
    present = run_restored(site, folder, index, days=1, numbers=[4])

    assert_asks_or_names(site, capsys, present.cluster_id)


def test_only_the_entries_after_a_rollback_are_named(new_site, capsys):
    site, folder, index = lose_production(new_site)
    run_restored(site, folder, index, days=1, numbers=[4])

    assert 0 == restore_copy(site, site.archive)
    assert f"the entries {index} to {index} of" in capsys.readouterr().out


def test_a_trial_of_a_trial(new_site, capsys):
    site, folder, index = lose_production(new_site)
    first = run_restored(site, folder, index, days=1, numbers=[4])
    run_restored(site, first, first.read_record().complete_index + 1, days=2, numbers=[5])

    assert_asks_or_names(site, capsys, folder.cluster_id)


@pytest.mark.extended
@pytest.mark.parametrize("days", [-1, 1])
def test_a_forced_recovery_beside_a_majority_that_kept_serving(new_site, capsys, days):
    site = new_site(3)
    site.archive_all()
    survivor, *others = site.machines
    first_id = survivor.consensus.identity.cluster_id
    survivor.cut_off()
    survivor.clock_ahead_ms = days * DAY_MS
    site.world.run(1_000)
    assert OK == site.execute(survivor, "RAFT RECOVER LOST id2 id3")
    site.world.run(3_000)
    assert OK == site.execute(survivor, "SET minority 1")
    assert OK == site.execute(site.world.leader(others), "SET majority 1")
    site.archive_all()
    for machine in site.machines:
        site.wipe(machine)

    assert_asks_or_names(site, capsys, first_id)


def test_a_trial_that_has_kept_all_writes_names_its_own(new_site, capsys):
    site, folder, index = lose_production(new_site)
    run_restored(site, folder, index + 1, days=1, numbers=[4], name="trial")

    assert 0 == restore_copy(site, site.archive)

    output = capsys.readouterr().out
    assert f"pass --history {folder.cluster_id:016x}" in output
    assert "may have been a trial" in output


def test_a_second_attempt_at_a_rollback_by_hand_needs_no_flag(new_site, capsys):
    site, folder, index = lose_production(new_site)
    run_restored(site, folder, index + 1, days=1, numbers=[])
    run_restored(site, folder, index, days=2, numbers=[4, 5])

    assert 0 == restore_copy(site, site.archive)
    assert ": 5 keys" in capsys.readouterr().out


@pytest.mark.parametrize(
    "ahead_ms,expected", [(0, []), (60_000, ["ahead of"]), (-60_000, ["behind"])]
)
def test_a_plan_names_the_wrong_clock_of_a_survivor(new_site, ahead_ms, expected):
    site = new_site(3)
    *lost, survivor = site.machines
    survivor.clock_ahead_ms = ahead_ms
    for machine in lost:
        site.wipe(machine)
    site.world.run(2_000)

    losses = " ".join(site.plan()["losses"])

    assert expected == re.findall("the clock of id3 is (.*?) this machine's", losses)
