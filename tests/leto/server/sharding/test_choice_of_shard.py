"""A new node waits for the first shard that answers, although a later one would admit it."""

from contextlib import closing
from unittest import mock

import attrs
import pytest

from leto.server.log.members import joiner
from tests.support.sites import Site, address


@pytest.fixture
def site(tmp_path):
    with closing(Site(tmp_path, [1, 1])) as site:
        yield site


def start_new_node(site):
    node = site.world.machine(3)
    join = ",".join(["127.0.0.1:9379", *map(address, site.machines[:2])])
    node.settings = attrs.evolve(node.settings, join=join)
    node.start()
    site.world.run(500)


def assert_it_joins_the_first_shard(site):
    site.world.run(5_000)
    assert [True, False] == ["id3" in machine.members for machine in site.machines[:2]]


def test_while_its_request_to_that_shard_has_timed_out(site):
    leader = site.machines[0]
    leader.holds_disk = True
    site.world.client(leader).send("RAFT PRIORITY id1 5")  # the next change must wait for this one

    start_new_node(site)
    site.world.run(4_000)
    leader.release_disk()

    assert_it_joins_the_first_shard(site)


@pytest.mark.plain
def test_while_only_the_later_shard_knows_that_the_cluster_is_complete(site):
    def parse_outdated(reply):
        info = parse(reply)
        return info and attrs.evolve(info, has_missing_shards=bool(info.member_named("id1")))

    parse = joiner.parse_probe_result
    with mock.patch.object(joiner, "parse_probe_result", parse_outdated):
        start_new_node(site)

    assert_it_joins_the_first_shard(site)
