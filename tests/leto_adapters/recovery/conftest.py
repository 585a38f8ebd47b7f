"""Clusters in an instant world, whose nodes all have their directories on the operator's host."""

import pytest

from leto_adapters.recovery import old_nodes
from tests.support.sites import Site


@pytest.fixture
def new_site(tmp_path, monkeypatch):
    # With today's nodes, no decision may depend on the words of an error.
    monkeypatch.setattr(old_nodes, "_CODE_BY_PHRASE", {})
    sites = []

    def make(*sizes, key_count=3):
        sites.append(site := Site(tmp_path.resolve(), sizes))
        site.local_names = {machine.name for machine in site.machines}
        for position in range(len(sizes)):
            for number in range(key_count):
                site.write(position, number)
        site.world.run(1_100)
        return site

    yield make
    for site in sites:
        site.close()
