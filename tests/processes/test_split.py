"""`leto split`, `leto move`, and the other commands at a cluster with two shards."""

import asyncio
import json
import subprocess

import pytest
import redis

from leto_adapters.client import connect
from leto_adapters.commands import backup, check, export, move, restore, split, status
from leto_adapters.processes import wait_until
from tests.support.concurrent_clients import Servers, start_nodes
from tests.support.real_nodes import start

pytestmark = pytest.mark.thorough

FORWARD = ("-writes", "forward")
KEYS = {f"key{number}".encode(): b"%d" % number for number in range(2_000)}


def joined(new_node, name, first):
    node = new_node(name, *FORWARD, "-join", f"127.0.0.1:{first.port}")
    start(node)
    return node


def values_at(node):
    with redis.RedisCluster("127.0.0.1", node.port) as cluster:
        return {key: cluster.get(key) for key in list(KEYS)[::20]}


SOME = dict(list(KEYS.items())[::20])


@pytest.fixture(scope="module")
def shards(new_node):
    """Two shards of one node each. `leto split` is rejected once, and repeated after success."""
    old = new_node("a1", *FORWARD)
    start(old)
    new = joined(new_node, "b1", old)
    redis.Redis(port=old.port).mset(KEYS)
    order = ["b1", "-a", str(old.port)]
    assert 1 == split.main(order)
    assert [0, 0] == [split.main([*order, "--anyway"]), split.main(order)]
    return old, new


def test_a_division_is_refused_with_the_commands_that_it_would_break(cluster_of_three, capsys):
    port = str(cluster_of_three[1].port)
    redis.Redis(port=cluster_of_three[2].port).mget("a", "b")

    orders = (["id3"], ["id7"], ["id1", "id2", "id3"])
    assert [1, 1, 1] == [split.main([*names, "-a", port]) for names in orders]

    _, crossing, stranger, nobody = capsys.readouterr().err.splitlines()
    assert "commands with keys of several slots: MGET (1), on keys such as " in crossing
    assert "leto split: no node is named 'id7': the members are id1, id2, id3" == stranger
    assert "would have no voter left" in nobody


def test_a_split_first_names_everything_that_it_would_end(new_node, capsys):
    old, new = start_nodes(new_node, "old", "new")
    order = ["new", "--slot", "8192", "-a", str(old.port)]
    old.execute("CONFIG", "SET", "maxclients", "20")
    with Servers([new.port]) as servers:
        clients = [servers.connect() for _ in range(20)]
        clients[0]("CLIENT TRACKING ON")
        clients[1]("SUBSCRIBE __keyevent@0__:expired")
        clients[2]("EVAL", "return redis.call('GET', 'cache:1')", 0)

        assert 1 == split.main(order)
        refusal = capsys.readouterr().err
        assert 0 == split.main([*order, "--anyway"])

    for text in refusal, capsys.readouterr().err:
        assert "but maxclients is 20" in text
        assert "CLIENT TRACKING" in text
        assert "subscriptions to keyspace events" in text
        assert "without declaring a key, on keys such as cache:*" in text


def test_every_kind_of_client_finds_all_keys(shards):
    old, new = shards
    plain = redis.Redis(port=old.port)
    typed = subprocess.run(
        ["redis-cli", "--cluster", "check", f"127.0.0.1:{new.port}"],
        capture_output=True,
        text=True,
        check=False,
    )

    assert SOME == values_at(new)
    assert SOME == {key: plain.get(key) for key in SOME}
    assert "All 16384 slots covered" in typed.stdout
    assert "All nodes agree about slots configuration" in typed.stdout


def test_the_client_of_leto_opens_a_session_in_each_shard(shards):
    async def count_and_lock():
        async with connect(f"127.0.0.1:{shards[0].port}") as cluster, cluster.lock("{a}") as token:
            return token, [await cluster.counter(name).add() for name in "abcdabcd"]

    assert (1, [1, 1, 1, 1, 2, 2, 2, 2]) == asyncio.run(count_and_lock())


def test_status_has_a_line_for_each_shard(shards, capsys):
    old, new = shards
    assert 0 == status.main([str(new.port)])
    table = capsys.readouterr().out.splitlines()
    assert 0 == status.main([str(old.port), "--json"])
    told = json.loads(capsys.readouterr().out)

    assert ["SLOTS", "LEADER", "MEMBERS"] == table[0].split()[:3]
    assert ["a1", "b1"] == [line.split()[1] for line in table[1:3]]
    assert [line.split()[0] for line in table[1:3]] == [group["slots"] for group in told["groups"]]
    assert "a1" == told["leader"]


def test_each_shard_is_exported_to_a_file_of_its_own(shards, tmp_path):
    assert 0 == export.main([str(tmp_path / "dump.rdb"), "-a", str(shards[0].port)])

    dumps = [path.read_bytes() for path in tmp_path.glob("dump.*-*.rdb")]
    assert [False, True] == sorted(b"key1999" in dump for dump in dumps)


def test_restored_groups_serve_together_only_after_they_have_met(
    shards, new_node, tmp_path, capsys
):
    old, _ = shards
    file = str(tmp_path / "backup")
    assert 0 == backup.main([file, "-a", str(old.port)])
    assert 0 == check.main([file])
    assert 1 == restore.main([file, "-raftdir", str(tmp_path / "any"), "-id", "any"])
    assert "choose one shard with --slot" in capsys.readouterr().err
    nodes = []
    for name, slot in (("c1", "0"), ("d1", "16383")):
        assert 0 == restore.main(
            [file, "-raftdir", str(tmp_path / name), "-id", name, "--slot", slot]
        )
        nodes.append(new_node(name, raftdir=str(tmp_path / name)))
        nodes[-1].start()
    lower, upper = nodes
    assert "-16383 are missing" in capsys.readouterr().out
    assert wait_until(lambda: all(node.is_leading() for node in nodes), timeout_s=60)
    assert wait_until(
        lambda: "Hash slot not served" in str(lower.execute("GET", "a")), timeout_s=60
    )

    assert "is still running" in lower.execute("RAFT", "MEET", f"127.0.0.1:{old.port}").message
    assert wait_until(
        lambda: "OK" in str(lower.execute("RAFT", "MEET", f"127.0.0.1:{upper.port}")), timeout_s=60
    )

    assert wait_until(lambda: len(upper.execute("CLUSTER", "SLOTS")) == 2, timeout_s=60)
    assert SOME == values_at(upper)
    assert {node.port for node in shards} == {row[2][1] for row in old.execute("CLUSTER", "SLOTS")}


def test_a_shard_moves_to_another_node(shards, new_node, capsys):
    old, new = shards
    joined(new_node, "b2", new)
    order = ["b1", "b2", "-a", str(old.port)]

    assert [0, 0] == [move.main(order), move.main(order)]

    assert "b1 is not a member any more" in capsys.readouterr().out
    assert wait_until(lambda: new.exit_code is not None, timeout_s=60)
    assert wait_until(lambda: status.main([str(old.port)]) == 0, timeout_s=60)
    assert SOME == values_at(old)


def test_a_lost_shard_is_left_out_of_backups_and_restored_from_an_older_one(
    new_node, tmp_path, capsys
):
    old, file = new_node("a1", *FORWARD), tmp_path / "backup"
    start(old)
    at_old = ["-a", str(old.port)]
    redis.Redis(port=old.port).mset(KEYS)
    assert 0 == backup.main([str(file), *at_old])
    lost, night = joined(new_node, "b1", old), file.read_bytes()
    assert 0 == split.main(["b1", "--slot", "8192", "--anyway", *at_old])
    assert "warning: the old shard keeps 1 of the voters" in capsys.readouterr().err
    lost.kill()

    assert 1 == backup.main([str(file), *at_old])
    assert "the slots 8192-16383 were not saved" in capsys.readouterr().err
    assert night == file.read_bytes()
    assert 0 == check.main([f"{file}.without-8192-16383"])
    assert 1 == export.main([str(tmp_path / "dump.rdb"), *at_old])
    assert (tmp_path / "dump.0-8191.rdb").exists()

    flags = ["--slots", "8192-16383", "-raftdir", str(tmp_path / "c1"), "-id", "c1"]
    assert 1 == restore.main([f"{file}.without-8192-16383", *flags])
    assert 0 == restore.main([str(file), *flags])
    restored = new_node("c1", *FORWARD, raftdir=str(tmp_path / "c1"))
    restored.start()
    assert wait_until(restored.is_leading, timeout_s=60)
    meet = ("RAFT", "MEET", f"127.0.0.1:{old.port}")
    assert wait_until(lambda: "OK" in str(restored.execute(*meet)), timeout_s=60)
    assert wait_until(lambda: status.main([str(old.port)]) == 0, timeout_s=60)
    assert SOME == values_at(old)
