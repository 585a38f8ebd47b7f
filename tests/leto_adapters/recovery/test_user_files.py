"""`leto recover` moves only a node's own files, although the directory may have others."""

from tests.leto_adapters.recovery.test_recover import damage_two


def test_a_repair_spares_files_that_are_only_named_like_damaged_ones(new_site):
    site = new_site(3)
    damage_two(site)
    machine = site.machines[0]
    site.stop(machine)
    directory = site.directory(machine)
    (directory / "damaged-goods.csv").write_text("mine")
    site.start(machine)
    site.world.run(2_000)

    assert "recovered" == site.recover()["result"]

    assert (directory / "set-aside-1" / "wal-0000000000000001.log").exists()
    assert not (directory / "set-aside-1" / "damaged-goods.csv").exists()
    assert "mine" == (directory / "damaged-goods.csv").read_text()
