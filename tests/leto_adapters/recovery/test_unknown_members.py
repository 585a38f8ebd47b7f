"""Recoveries on a host without data, where only the addresses show the members."""

import json

import attrs
import pytest

from leto.resp import OK
from leto_adapters.cluster_client.addresses import find_own_addresses
from leto_adapters.cluster_client.connection import Unreachable
from leto_adapters.commands import recover
from leto_adapters.startup.options import read_options
from tests.support.sites import WorldNetwork, address


def lose_all(site, local_name, running=()):
    """Stop all nodes, and start those in `running` again without their data."""
    site.local_names = {local_name}
    for machine in site.machines:
        site.stop(machine)
    for name in sorted({local_name, *running}):
        site.wipe(site.named(name))
    for name in running:
        site.start(site.named(name))


def members(site):
    return [sorted(site.world.leader(shard).members) for shard in site.shards]


def start_first_node(site):
    """Follow the plan until it asks for the other nodes, and return that result."""
    flags = "--json", "--yes", "--stopped", ",".join(site.plan()["must_be_stopped"])
    for step in json.loads(site.run(*flags)[1])["operator_steps"]:
        site.perform(step)
    site.world.run(1_500)
    return json.loads(site.run(*flags)[1])


@pytest.fixture(params=["archive", "backup"])
def lost(request, new_site):
    """Three stopped nodes. The operator's host has lost its data, and has only its own files."""
    site = new_site(3)
    site.back_up() if request.param == "backup" else site.begin_archive(site.machines[0])
    lose_all(site, "id1")
    return site


def test_the_other_addresses_must_be_confirmed_to_stay_off(lost):
    result = json.loads(lost.run("--json", "--yes")[1])

    assert "unconfirmed" == result["result"]
    assert {"127.0.0.1:2379", "127.0.0.1:3379"} <= set(result["must_be_stopped"])


def test_the_recovery_ends_with_all_nodes(lost):
    assert "recovered" == lost.recover()["result"]

    assert [["id1", "id2", "id3"]] == members(lost)
    assert [0, 1, 2] == lost.read(0, 3)


def test_the_plan_says_that_the_first_node_writes_alone(lost):
    assert any(note.startswith("id1 will accept writes alone") for note in lost.plan()["notes"])

    start_first_node(lost)

    assert OK == lost.execute(lost.machines[0], "SET a b")


def test_a_first_node_that_does_not_know_its_host_is_not_taken_for_another_node(lost, monkeypatch):
    first, execute = lost.machines[0], WorldNetwork.execute

    def execute_with_tls(network, node_address, *arguments):
        if node_address.startswith(":"):
            raise Unreachable(f"{node_address} does not answer")
        return execute(network, node_address, *arguments)

    monkeypatch.setattr(WorldNetwork, "execute", execute_with_tls)
    first.settings = attrs.evolve(first.settings, listen=":1379", peer_bind=":1779")

    steps = start_first_node(lost)["operator_steps"]

    assert {"127.0.0.1:2379", "127.0.0.1:3379"} == {step["node"] for step in steps}


def test_a_single_survivor_is_said_to_write_alone_too(new_site):
    site = new_site(3)
    for machine in site.machines[:2]:
        site.wipe(machine)
    site.world.run(1_000)

    assert any(note.startswith("id3 will accept writes alone") for note in site.plan()["notes"])


def test_a_cluster_of_one_needs_no_name_and_gets_no_note(new_site):
    site = new_site(1)
    site.back_up()
    lose_all(site, "id1")

    plan = site.plan()

    assert ([], []) == (plan["must_be_stopped"], plan["notes"])


def test_old_nodes_that_return_after_the_restore_are_stopped_and_join_again(lost):
    start_first_node(lost)
    for machine in lost.machines[1:]:
        lost.start(machine)
    lost.world.run(3_000)

    assert "recovered" == lost.recover()["result"]

    assert [["id1", "id2", "id3"]] == members(lost)


def test_running_empty_nodes_are_restored_and_waited_for(lost):
    lost.wipe(lost.machines[1])
    for machine in lost.machines[:2]:
        lost.start(machine)

    assert ["Stop id1"] == [s["text"] for s in lost.plan()["steps"] if s["action"] == "stop"]
    assert "recovered" == lost.recover()["result"]
    assert [["id1", "id2", "id3"]] == members(lost)


def test_the_files_of_a_restarting_member_stay_although_it_has_a_second_address(lost):
    result = start_first_node(lost)
    for step in result["operator_steps"]:
        lost.perform(step)
    lost.world.run(3_000)
    lost.stop(lost.machines[1])

    plan = lost.plan("--address", "127.0.0.1:1379,id2.example:2379")

    assert ["Start id2"] == [step["text"] for step in plan["steps"]]


def test_a_damaged_node_does_not_show_the_members_either(new_site):
    site = new_site(3)
    lose_all(site, "id2")
    site.local_names = set()
    site.flip_bit(site.directory(site.machines[0]), b"value-000")
    site.start(site.machines[0])
    site.world.run(1_000)

    assert ["127.0.0.1:2379", "127.0.0.1:3379"] == site.plan()["must_be_stopped"]


@pytest.mark.extended
@pytest.mark.parametrize(
    "archivers, names",
    [(1, ["127.0.0.1:2379", "127.0.0.1:3379", "id1"]), (3, ["id1", "id2", "id3"])],
)
def test_the_addresses_of_the_local_node_are_not_taken_for_other_nodes(
    new_site, capsys, archivers, names
):
    site = new_site(3)
    for machine in site.machines[:archivers]:
        site.begin_archive(machine)
    lose_all(site, "id1")
    (settings := site.root / "settings.toml").write_text(
        f'id = "id1"\nraftdir = "{site.root}/id1"\narchive = "{site.archive}"\nlisten = ":1379"\n'
        'join = ["127.0.0.5:1379", "127.0.0.1:2379", "127.0.0.1:3379"]\n'
    )
    flags = ["--config", str(settings), "--state", str(site.root / "state"), "--json", "--dry-run"]

    recover.main(flags, lambda *_: WorldNetwork(site))

    assert names == json.loads(capsys.readouterr().out)["must_be_stopped"]


def test_a_node_that_listens_at_one_address_has_no_other():
    flags = ["-listen=127.0.0.2:7001", "-join=127.0.0.1:7001,127.0.0.2:7001"]

    assert ["127.0.0.2:7001"] == list(map(str, find_own_addresses(read_options(flags, {}).values)))


@pytest.mark.extended
@pytest.mark.parametrize("local_name", ["id1", "id3", "id4"])
@pytest.mark.parametrize("source", ["backup", "archives"])
@pytest.mark.parametrize("running", [(), ("id1", "id3", "id5")])
def test_all_shards_get_their_own_nodes_back(new_site, local_name, source, running):
    site = new_site(3, 3)
    if source == "backup":
        site.back_up()
    else:
        for shard in site.shards:
            site.begin_archive(shard[1])
    lose_all(site, local_name, running)
    silent = {address(each) for each in site.machines if each.name not in running}

    assert silent <= set(site.plan()["must_be_stopped"])
    assert "recovered" == site.recover()["result"]

    assert [["id1", "id2", "id3"], ["id4", "id5", "id6"]] == members(site)
    assert [[0, 1, 2]] * 2 == [site.read(position, 3) for position in (0, 1)]


@pytest.mark.extended
@pytest.mark.parametrize("running", [(), ("id2", "id5")])
def test_no_node_joins_until_the_data_of_every_shard_has_been_provided(new_site, running):
    site = new_site(3, 3)
    own, other = [site.begin_archive(shard[0]).path for shard in site.shards]
    lose_all(site, "id1", running)
    site.paths = [str(own)]
    assert any("only some of the slots" in note for note in site.plan()["notes"])

    result = site.recover()

    assert "refused" == result["result"]
    assert "slots 8192-16383" in result["needs"][0]
    assert "127.0.0.1:6379 does not answer" in result["problems"]
    site.paths.append(str(other))
    assert "recovered" == site.recover()["result"]
    assert [["id1", "id2", "id3"], ["id4", "id5", "id6"]] == members(site)


@pytest.mark.extended
def test_waiting_nodes_are_stopped_so_that_they_do_not_join_the_first_restored_shard(new_site):
    site = new_site(2, 2)
    site.back_up()
    lose_all(site, "id1", running=["id3"])
    site.local_names = set()

    assert "Stop id3" == site.plan()["steps"][0]["text"]
    assert "recovered" == site.recover()["result"]
    assert [["id1", "id2"], ["id3", "id4"]] == members(site)


@pytest.mark.extended
def test_the_local_node_joins_too_if_it_is_not_the_first_of_a_shard(new_site, monkeypatch):
    site = new_site(2, 2)
    site.back_up()
    lose_all(site, "id1")
    build_observer, own = recover._build_observer, frozenset({address(site.named("id1"))})
    monkeypatch.setattr(
        recover,
        "_build_observer",
        lambda *arguments: attrs.evolve(build_observer(*arguments), own_addresses=own),
    )

    assert "recovered" == site.recover()["result"]
    assert [["id1", "id2"], ["id3", "id4"]] == members(site)
