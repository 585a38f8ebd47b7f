"""`leto backup` from a running cluster, and `leto restore` into a new one."""

from contextlib import suppress

import pytest
import redis

from leto_adapters.commands import backup, export, restore
from leto_adapters.processes import wait_until
from leto_adapters.stored_files.backup_file import read_backup
from tests.support.real_nodes import free_ports, start

IN_2100_MS = 4_102_444_800_000
EVERY_TYPE = [
    "SET string value",
    f"SET expires value PXAT {IN_2100_MS}",
    "PFADD counted a b c",
    "HSET hash field value other 2",
    "RPUSH list c a b",
    "SADD set b a",
    "ZADD sorted 1.5 a -inf b",
    "GEOADD places 13.4 52.5 Berlin",
    "XADD stream 1-1 field value",
    "XGROUP CREATE stream readers 0",
    "XREADGROUP GROUP readers reader STREAMS stream >",
]


def contents(client):
    return {key: (client.dump(key), client.pexpiretime(key)) for key in sorted(client.keys())}


def test_a_new_cluster_has_all_that_the_old_one_had(cluster_of_three, new_node, tmp_path, capsys):
    leader = next(node for node in cluster_of_three if node.is_leading())
    old = redis.Redis(port=leader.port)
    for command in EVERY_TYPE:
        old.execute_command(*command.split())
    redis.Redis(port=leader.port, db=3).set("elsewhere", "too")
    session = old.execute_command("SESSION REGISTER")
    counted = ("SESSION", "PERFORM", session, 1, 1, "INCR", "once")
    old.execute_command(*counted)
    file, raftdir = tmp_path / "backup", tmp_path / "data"

    assert 0 == backup.main([str(file), "-a", str(leader.port)]), capsys.readouterr()
    old.set("string", "later")
    assert 0 == restore.main([str(file), "-raftdir", str(raftdir), "-id", "new1"])

    assert f"from {leader.name};" not in capsys.readouterr().out, "a follower has more time"
    first = new_node("new1", raftdir=str(raftdir))
    start(first)
    second = new_node("new2", "-join", f"127.0.0.1:{first.port}")
    start(second)
    new = redis.Redis(port=second.port)
    expected = contents(old) | {b"string": contents(new)[b"string"]}
    assert expected == contents(new)
    assert b"value" == new.get("string")
    assert IN_2100_MS == new.pexpiretime("expires")
    assert b"too" == redis.Redis(port=second.port, db=3).get("elsewhere")
    assert b"1" == new.get("once")
    with pytest.raises(redis.ResponseError, match="NOSESSION"):  # a restore ends all sessions
        redis.Redis(port=first.port).execute_command(*counted)


def test_a_damaged_file_and_a_directory_with_data_are_refused(cluster_of_three, tmp_path, capsys):
    file, raftdir = tmp_path / "backup", tmp_path / "data"
    node = next(node for node in cluster_of_three if wait_until(node.is_ready, timeout_s=60))
    assert 0 == backup.main([str(file), "-a", str(node.port)])
    nowhere = tmp_path / "nowhere" / "backup"
    assert 1 == backup.main([str(nowhere), "-a", str(node.port)])
    assert f"leto backup: {nowhere}: No such file or directory\n" == capsys.readouterr().err
    wanted = [str(file), "-raftdir", str(raftdir), "-id", "new1"]
    data = bytearray(file.read_bytes())
    data[-40] ^= 1

    assert 0 == restore.main(wanted)
    assert 1 == restore.main(wanted)
    has_data = capsys.readouterr().err
    file.write_bytes(data)
    assert 1 == restore.main([str(file), "-raftdir", str(tmp_path / "other"), "-id", "new1"])
    damaged = capsys.readouterr().err

    assert f"{raftdir} is not empty" in has_data
    assert f"{file} is damaged" in damaged
    assert [file, raftdir] == sorted(tmp_path.iterdir())


@pytest.fixture(scope="module")
def empty_node(new_node):
    """A node that waits to join, as on a replaced machine. Nothing answers at its -join."""
    node = new_node("empty", "-join", f"127.0.0.1:{free_ports(1)[0]}")
    node.start()

    def has_started():
        with suppress(OSError):
            return b"node_id:" in node.execute("INFO")

    assert wait_until(has_started, timeout_s=60)
    return node


@pytest.mark.parametrize("command", [backup, export])
def test_the_leader_provides_the_data_if_the_first_node_cannot(
    cluster_of_three, empty_node, tmp_path, capsys, command
):
    leader = next(node for node in cluster_of_three if node.is_leading())
    follower = next(node for node in cluster_of_three if node is not leader)
    leader.execute("SET", "last", "acknowledged")
    file = tmp_path / "file"

    assert 0 == command.main([str(file), "-a", f"{empty_node.port},{follower.port}"])

    assert f"from {leader.name}" in capsys.readouterr().out
    chunks = read_backup(file)[0].read_chunks() if command is backup else [file.read_bytes()]
    assert b"acknowledged" in b"".join(chunks)


def test_a_user_that_the_first_node_does_not_know_yet_gets_a_backup(
    cluster_of_three, empty_node, tmp_path, capsys
):
    leader = next(node for node in cluster_of_three if node.is_leading())
    leader.execute("ACL", "SETUSER", "cron", "on", ">right", "~*", "+@all")
    password = tmp_path / "password"
    arguments = [str(tmp_path / "file"), "-a", f"{empty_node.port},{leader.port}"]
    arguments += ["--user", "cron", "--password-file", str(password)]

    password.write_text("right")
    assert 0 == backup.main(arguments)
    password.write_text("wrong")
    assert 1 == backup.main(arguments)
    assert "rejected the login" in capsys.readouterr().err


def test_a_retry_does_not_save_another_cluster_at_the_leaders_address(
    new_node, tmp_path, monkeypatch, capsys
):
    # Through a tunnel, the address that the leader announces may be that of a local node.
    other = new_node("other")
    wanted = new_node("wanted", "-announce", f"127.0.0.1:{other.port}")
    for node in (other, wanted):
        start(node)
    failures, receive = [backup.NoLeaderYet("busy")], backup._receive_description

    def fail_once(source):
        if failures:
            raise failures.pop()
        return receive(source)

    monkeypatch.setattr(backup, "_receive_description", fail_once)
    monkeypatch.setattr(backup, "RETRY_DELAY_S", 0)

    assert 0 == backup.main([str(tmp_path / "backup"), "-a", str(wanted.port)])

    assert "from wanted;" in capsys.readouterr().out
