"""INFO and ROLE."""

import re
from itertools import count
from unittest import mock

import attrs
import pytest

from leto.resp import OK
from leto.server.admin import info
from leto.server.node_info import NodeInfo, parse_info
from leto.server.world import ProcessUsage


def fields(client, sections=""):
    reply = client.execute(f"INFO {sections}".strip())
    assert isinstance(reply, bytes)
    lines = (line for line in reply.decode().split("\r\n") if line and not line.startswith("#"))
    return dict(line.split(":", 1) for line in lines)


def headings(client, sections):
    reply = client.execute(f"INFO {sections}".strip())
    assert isinstance(reply, bytes)
    return [line[2:] for line in reply.decode().split("\r\n") if line.startswith("#")]


def test_the_version_is_what_the_node_was_told(world):
    node = world.founded(version="9.8.7+g12345678")

    assert "9.8.7+g12345678" == fields(world.client(node), "server")["leto_version"]


def test_sections_come_as_asked_for(world):
    client = world.client(world.founded())
    everything = [
        *["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "CPU", "Cluster"],
        *["Raft", "Keyspace", "Errorstats", "Health", "Groups"],
    ]  # fmt: skip

    assert set(everything) == set(headings(client, ""))
    assert {*everything, "Commandstats", "Latencystats"} == set(headings(client, "everything"))
    client.send("SET a text", "INCR a", "INCR")
    client.received()
    stats = client.execute("INFO commandstats errorstats")
    assert (
        b"cmdstat_incr:calls=1,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=1" in stats
    )
    assert b"errorstat_ERR:count=2" in stats
    assert ["Server", "Raft"] == headings(client, "RAFT server")
    assert [] == headings(client, "nonsense")


@pytest.mark.parametrize("number", [0, 1])
def test_no_field_hides_another(world, number):
    reply = world.client(world.cluster()[number]).execute("INFO")
    assert isinstance(reply, bytes)

    names = re.findall(rb"^(\w+):", reply, re.MULTILINE)

    assert sorted(set(names)) == sorted(names)


def test_a_leader_shows_its_replicas(world):
    machines = world.cluster()
    client = world.client(machines[0])

    seen = fields(client)

    assert ("master", "leader", "2") == (seen["role"], seen["raft_role"], seen["connected_slaves"])
    assert seen["slave0"].startswith("ip=127.0.0.1,port=")
    assert "state=online" in seen["slave0"]
    assert ("id1", "127.0.0.1:1379") == (seen["leader"], seen["leader_address"])
    assert {"id1", "id2", "id3"} == {
        seen[f"member{n}"].split(",")[0].removeprefix("name=") for n in range(3)
    }
    role = client.execute("ROLE")
    assert isinstance(role, tuple)
    assert b"master" == role[0]
    assert isinstance(role[2], tuple)
    assert 2 == len(role[2])
    assert 1 == client.execute("WAIT 2 100")


def test_a_follower_shows_its_leader(world):
    machines = world.cluster()
    client = world.client(machines[1])

    seen = fields(client, "replication")

    assert "slave" == seen["role"]
    assert ("127.0.0.1", "1379") == (seen["master_host"], seen["master_port"])
    assert "up" == seen["master_link_status"]
    role = client.execute("ROLE")
    assert isinstance(role, tuple)
    assert (b"slave", b"127.0.0.1", 1379, b"connected") == role[:4]


def test_a_node_without_a_leader_says_so(world):
    machines = world.cluster()
    machines[0].kill()
    machines[1].kill()
    world.run(1_000)
    client = world.client(machines[2])

    seen = fields(client, "replication")

    assert ("down", "") == (seen["master_link_status"], seen["master_host"])
    role = client.execute("ROLE")
    assert isinstance(role, tuple)
    assert (b"slave", b"", 0, b"connect") == role[:4]


def test_a_booting_node_says_that_it_is_loading(world):
    machine = world.machine()
    machine.start_with_held_disk()
    client = world.client(machine)

    seen = fields(client)

    assert ("1", "slave", f"{0:016x}") == (seen["loading"], seen["role"], seen["cluster_id"])
    assert (b"slave", b"", 0, b"connect", 0) == client.execute("ROLE")


def test_keys_and_commands_are_counted(world):
    client = world.client(world.founded())
    assert OK == client.execute("SET a b EX 100")
    assert OK == client.execute("SET c d")
    client.send("SELECT 15", "SET a b PX 1")
    assert [OK, OK] == client.received()
    world.run(1_000)

    seen = fields(client)

    assert "keys=2,expires=1,avg_ttl=0,subexpiry=0" == seen["db0"]
    assert "db15" not in seen
    assert ("4", "5", "1") == (  # a first write elsewhere than in database 0 raises the level
        seen["total_commands_applied"], seen["total_commands_processed"], seen["expired_keys"]
    )  # fmt: skip
    assert int(seen["instantaneous_ops_per_sec"]) > 0
    assert int(seen["used_memory"]) == int(seen["used_memory_dataset"]) > 0
    assert int(seen["used_memory_log"]) > 0

    assert OK == client.execute("CONFIG RESETSTAT")
    assert ("1", "0") == tuple(
        fields(client)[name] for name in ("total_commands_processed", "expired_keys")
    )


def test_the_memory_fields_agree_with_each_other(world):
    client = world.client(world.founded())
    for _ in range(5):
        client.execute(f"SET k {'x' * 10_000}")

    seen, reply = fields(client), client.execute("MEMORY STATS")

    stats = dict(zip(reply[::2], reply[1::2], strict=True))
    used, data = int(seen["used_memory"]), int(seen["used_memory_dataset"])
    assert data == used - int(seen["mem_not_counted_for_evict"])
    assert used == stats[b"total.allocated"]
    assert used - data == int(seen["used_memory_overhead"]) == stats[b"overhead.total"]


def test_a_name_with_a_comma_is_reported_completely(world):
    machine = world.machine()
    machine.settings = attrs.evolve(machine.settings, name="rack,role=1")
    machine.start()
    world.leader()

    (member,) = NodeInfo.parse(parse_info(world.client(machine).execute("INFO raft"))).members

    assert ("rack,role=1", "voter") == (member.name, member.role)


def test_waiting_for_replicas_counts_as_blocking(world):
    assert {b"wait", b"waitaof"} <= set(world.client(world.founded()).execute("ACL CAT blocking"))


@pytest.mark.plain
def test_a_rush_of_clients_builds_one_reply(world, monkeypatch):
    node = world.founded()
    clients = [world.client(node) for _ in range(20)]
    build = mock.Mock(wraps=info._SECTIONS["Clients"])
    monkeypatch.setitem(info._SECTIONS, "Clients", build)

    node.receive_together(dict.fromkeys(clients, b"INFO\r\n"))
    world.settle()

    assert 1 == build.call_count
    for client in clients:
        (reply,) = client.received()
        assert b"connected_clients:20\r\n" in reply
        assert b"blocked_clients:0\r\n" in reply


def test_a_shared_reply_keeps_its_place_among_each_clients_requests(world):
    node = world.founded()
    writer, other = world.client(node), world.client(node)

    node.receive_together(
        {
            writer: b"INFO keyspace\r\nSET a 1\r\nINFO keyspace\r\nDEL a\r\n",
            other: b"INFO keyspace\r\nINFO cluster\r\nPING\r\n",
        }
    )
    world.run(100)

    before, _, after, deleted = writer.received()
    assert (False, True, 1) == (b"db0:keys=1" in before, b"db0:keys=1" in after, deleted)
    keyspace, cluster, pong = other.received()
    assert (before, b"# Cluster", "PONG") == (keyspace, cluster.split(b"\r\n")[0], pong.text)


def test_each_info_measures_the_process_once(world):
    node = world.founded()
    client, sizes = world.client(node), count(1)
    node.server.status.process_usage = lambda: ProcessUsage(
        process_id=1, resident_bytes=next(sizes), user_us=0, system_us=0
    )

    first = int(fields(client)["used_memory_rss"])
    world.run(1)
    second = int(fields(client)["used_memory_rss"])

    assert first + 1 == second
