"""`leto status`, as an operator or a cron job runs it."""

import json
import shutil
import socket

import pytest

from leto.server.addresses import Address
from leto.server.log.errors import LOADING_AWAITS_REPAIR
from leto.server.node_info import NodeInfo
from leto_adapters.cluster_client.connection import Client, Credentials, Unreachable
from leto_adapters.commands import status
from leto_adapters.errors import Failed
from leto_adapters.processes import wait_until
from tests.support.real_nodes import is_free, start


def test_it_shows_every_member_and_tells_by_its_exit_code_if_one_is_down(
    cluster_of_three, new_node, free_port, capsys
):
    *_, last = cluster_of_three
    everywhere = ",".join(f"127.0.0.1:{node.port}" for node in reversed(cluster_of_three))

    assert wait_until(lambda: status.main([everywhere]) == 0, timeout_s=60), capsys.readouterr()
    capsys.readouterr()
    assert 0 == status.main([everywhere, "--json"])
    well = json.loads(capsys.readouterr().out)
    stranger = new_node("id4", "-join", f"127.0.0.1:{free_port}")
    stranger.start()
    assert wait_until(lambda: not is_free(stranger.port), timeout_s=60)
    assert 0 == status.main([f"127.0.0.1:{stranger.port},{everywhere}", "--json"])  # it knows less
    capsys.readouterr()
    last.kill()
    assert 1 == status.main(["-a", everywhere])
    table = capsys.readouterr().out
    start(last)  # other tests share the cluster

    assert well["healthy"]
    assert ["id1", "id2", "id3"] == [member["name"] for member in well["members"]]
    assert ["follower", "follower", "leader"] == sorted(
        member["role"] for member in well["members"]
    )
    assert f"problem: id3: 127.0.0.1:{last.port} does not answer" in table


def test_a_password_does_not_hide_that_a_node_waits_for_its_repair(monkeypatch):
    monkeypatch.setattr(Client, "execute", lambda *_: LOADING_AWAITS_REPAIR)

    with socket.create_server(("127.0.0.1", 0)) as node:
        address = Address(*node.getsockname())
        with pytest.raises(Unreachable, match="has lost data, and is waiting"):
            status.collect_report([address], Credentials(password="password"))


def test_a_node_that_is_starting_is_reported_with_its_own_problem(monkeypatch):
    info = {"loading": "1", "problem0": "id3 has lost data", "problem1": "id3 is loading its data"}
    monkeypatch.setattr(status, "fetch_info_at", lambda *_: NodeInfo.parse(info))

    with pytest.raises(Failed, match=r"is still starting: id3 has lost data$"):
        status.collect_report([Address("127.0.0.1", 1)], Credentials())


def test_a_given_address_is_reported_while_the_address_of_a_member_is_unknown(monkeypatch):
    seed, waiting = Address("127.0.0.1", 1), Address("127.0.0.1", 2)

    def fetch_info_at(address, *_):
        if address == waiting:
            raise Unreachable(f"{waiting} has lost data")
        return {
            "node_id": "1",
            "cluster_id": "1",
            "leto_version": "0",
            "member0": "name=id1,id=1,role=voter,link=up",
            "member1": "name=id2,id=2,role=voter,link=down",
        }

    monkeypatch.setattr(status, "fetch_info_at", lambda *args: NodeInfo.parse(fetch_info_at(*args)))

    report = status.collect_report([seed, waiting], Credentials())

    assert f"{waiting} has lost data" in report.problems


def test_a_removed_node_is_named_and_the_newest_configuration_is_shown(monkeypatch):
    def info_of(number, members, leader):
        return {
            "name": f"id{number}",
            "node_id": str(number),
            "cluster_id": "1",
            "ready": "1",
            "leto_version": "0",
            "leader": leader,
            "raft_role": "leader" if leader == f"id{number}" else "follower",
            **{
                f"member{i}": f"name=id{n},id={n},role=voter,link=up,client_address=127.0.0.1:{n}"
                for i, n in enumerate(members)
            },
        }

    infos = {1: info_of(1, [1, 3], "id3"), 2: info_of(2, [1, 2], ""), 3: info_of(3, [1, 3], "id3")}
    monkeypatch.setattr(
        status, "fetch_info_at", lambda address, *_: NodeInfo.parse(infos[address.port])
    )

    report = status.collect_report([Address("127.0.0.1", 2)], Credentials())

    assert ("id3", ["id1", "id3"]) == (report.leader, [member.name for member in report.members])
    assert ["id2 was removed"] == [problem[:15] for problem in report.problems]


@pytest.mark.thorough
def test_a_node_that_does_not_answer_is_waited_for_only_once(cluster_of_three, monkeypatch, capsys):
    addresses = [f"127.0.0.1:{node.port}" for node in cluster_of_three]
    fetch_info_at, attempts = status.fetch_info_at, []

    def time_out_at_first_node(address, *arguments):
        if str(address) != addresses[0]:
            return fetch_info_at(address, *arguments)
        attempts.append(address)
        raise Unreachable(f"{address} does not answer: timed out")

    assert wait_until(lambda: status.main([addresses[1]]) == 0, timeout_s=60)
    monkeypatch.setattr(status, "fetch_info_at", time_out_at_first_node)

    assert (1, 1) == (status.main([",".join(addresses)]), len(attempts))
    assert f"problem: id1: {addresses[0]} does not answer" in capsys.readouterr().out


@pytest.mark.thorough
def test_members_that_have_lost_their_disks_are_named_as_such(new_node, capsys):
    survivor = new_node("id1")
    start(survivor)
    lost = [new_node(name, f"-join=127.0.0.1:{survivor.port}") for name in ("id2", "id3")]
    for node in lost:
        start(node)
    for node in (survivor, *lost):
        node.kill()
    for node in lost:
        shutil.rmtree(node.flags[3])

    for node in (survivor, *lost):
        node.start()
    everywhere = ",".join(f"127.0.0.1:{node.port}" for node in (*lost, survivor))

    def shown():
        status.main([everywhere])
        return capsys.readouterr().out

    told = [
        f"the node at 127.0.0.1:{n.port} has started without the data of {n.name}" for n in lost
    ]
    assert wait_until(lambda: all(text in shown() for text in told), timeout_s=30), shown()
    assert f"run leto recover --address {everywhere}" in shown()


def test_what_is_wrong_is_one_line(free_port, capsys):
    assert 1 == status.main([str(free_port)])
    nobody = capsys.readouterr().err
    with pytest.raises(SystemExit) as ended:
        status.main(["--jsn"])

    assert f"leto status: 127.0.0.1:{free_port} does not answer: Connection refused\n" == nobody
    assert 2 == ended.value.code
    assert "unrecognized arguments: --jsn; see leto status -h\n" in capsys.readouterr().err
