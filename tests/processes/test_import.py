"""`leto import` from a real redis-server, and `leto export` for one."""

import subprocess
import time
from threading import Timer

import pytest
import redis

from leto_adapters.command_line import main
from tests.support.real_nodes import start
from tests.support.redis_source import contents, fill


def test_a_cluster_has_all_that_redis_had(source, new_node, monkeypatch, capsys):
    node = new_node("id1")
    start(node)
    fill(source)
    port = source.connection_pool.connection_kwargs["port"]
    redis.Redis(port=port, password="s3cret", db=15).set("elsewhere", "too")
    arguments = ["leto", "import", f"redis://:s3cret@127.0.0.1:{port}", "-a", str(node.port)]
    monkeypatch.setattr("sys.argv", arguments)

    assert 0 == main(), capsys.readouterr()
    assert 1 == main()
    refused = capsys.readouterr().err
    monkeypatch.setattr("sys.argv", [*arguments, "--replace"])
    assert 0 == main()

    target = redis.Redis(port=node.port)
    assert contents(source) == contents(target)
    assert source.pfcount("counted") == target.pfcount("counted")
    assert 1 == target.fcall("one", 0)
    assert b"too" == redis.Redis(port=node.port, db=15).get("elsewhere")
    assert "leto import: the cluster has 13 keys: use --replace" in refused


def test_what_cannot_be_taken_is_listed(source, new_node, monkeypatch, capsys):
    node = new_node("id1")
    start(node)
    port = source.connection_pool.connection_kwargs["port"]
    source.set("here", "x")
    redis.Redis(port=port, password="s3cret", db=16).set("there", "x")
    monkeypatch.setenv("REDISCLI_AUTH", "s3cret")
    monkeypatch.setattr(
        "sys.argv", ["leto", "import", f"redis://127.0.0.1:{port}", "-a", str(node.port)]
    )

    assert 1 == main()

    told = capsys.readouterr()
    assert "1 keys read, 1 missing or incomplete\n" == told.out
    assert "* in database 16: 1 keys: Leto has 16 databases" in told.err


def digest(client):
    return client.execute_command("DEBUG", "DIGEST")


def test_a_dump_is_the_same_after_it_has_been_to_a_cluster(
    source, new_node, monkeypatch, capsys, tmp_path
):
    node = new_node("id1")
    start(node)
    fill(source)
    port = source.connection_pool.connection_kwargs["port"]
    redis.Redis(port=port, password="s3cret", db=15).set("elsewhere", "too")
    expected = digest(source)
    source.save()
    dump, damaged = tmp_path / "dump.rdb", tmp_path / "damaged.rdb"
    content = bytearray(dump.read_bytes())
    content[30_000] ^= 1
    damaged.write_bytes(content)

    def leto(*words):
        monkeypatch.setattr("sys.argv", ["leto", *map(str, words), "-a", str(node.port)])
        return main()

    assert 1 == leto("import", damaged)
    assert f"{damaged} is damaged, so nothing was imported: " in capsys.readouterr().err
    assert 0 == redis.Redis(port=node.port).dbsize()
    assert 0 == leto("import", dump)
    assert 0 == leto("export", dump)

    source.flushall()
    source.function_flush()
    source.execute_command("DEBUG", "RELOAD", "NOSAVE", "NOFLUSH")
    assert expected == digest(source)
    assert 1 == source.fcall("one", 0)


def leto_import(monkeypatch, node, *words):
    monkeypatch.setattr("sys.argv", ["leto", "import", *map(str, words), "-a", str(node.port)])
    return main()


@pytest.mark.parametrize(
    "source",
    [("--appendonly", "yes", "--aof-timestamp-enabled", "yes")],
    indirect=True,
    ids=["append-only"],
)
def test_an_append_only_file_is_read_with_all_writes_behind_its_base(
    source, new_node, monkeypatch, capsys, tmp_path
):
    node = new_node("id1")
    start(node)
    source.rpush("list", "before")
    source.pfadd("counted", *range(100))
    source.bgrewriteaof()
    while source.info("persistence")["aof_rewrite_in_progress"]:
        time.sleep(0.01)
    source.rpush("list", "after the base")
    source.set("text", "gone", px=1)
    expected_count = source.pfcount("counted")  # which stores it, and is in the file
    with source.pipeline() as together:
        together.incr("count").incr("count").execute()
    time.sleep(0.05)
    assert not source.exists("text")
    expected = contents(source)
    port = source.connection_pool.connection_kwargs["port"]
    redis.Redis(port=port, password="s3cret").shutdown()
    folder = tmp_path / "appendonlydir"
    (base,), (increment,) = folder.glob("*.base.rdb"), folder.glob("*.incr.aof")
    moved = base.rename(tmp_path / "moved.rdb")

    assert 1 == leto_import(monkeypatch, node, increment)
    assert "is only a part of an append-only file: pass its directory" in capsys.readouterr().err
    assert 1 == leto_import(monkeypatch, node, moved)
    assert "is only the first part of an append-only file" in capsys.readouterr().err
    moved.rename(base)
    with increment.open("ab") as file:
        file.write(b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$5\r\ncount\r\n")
    redis.Redis(port=node.port).rpush("list", "of somebody else")
    assert 0 == leto_import(monkeypatch, node, folder, "--replace"), capsys.readouterr()

    assert "ends in the middle of a write; that write was skipped" in capsys.readouterr().err
    target = redis.Redis(port=node.port)
    assert expected_count == target.pfcount("counted")
    actual = contents(target)
    del expected[b"counted"], actual[b"counted"]
    assert expected == actual


def test_an_older_append_only_file_is_a_dump_with_writes_behind_it(
    source, new_node, monkeypatch, capsys, tmp_path
):
    node = new_node("id1")
    start(node)
    source.rpush("list", 1)
    source.save()
    writes = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$5\r\nRPUSH\r\n$4\r\nlist\r\n$1\r\n2\r\n"
    path = tmp_path / "appendonly.aof"
    path.write_bytes((tmp_path / "dump.rdb").read_bytes() + writes)

    assert 0 == leto_import(monkeypatch, node, path), capsys.readouterr()

    target = redis.Redis(port=node.port)
    assert [b"1", b"2"] == target.lrange("list", 0, -1)
    path.write_bytes(writes)
    assert 0 == leto_import(monkeypatch, node, path, "--replace"), capsys.readouterr()
    assert [b"2"] == target.lrange("list", 0, -1)


def test_what_leto_does_not_know_is_named_before_anything_is_written(
    new_node, monkeypatch, capsys, tmp_path
):
    node = new_node("id1")
    start(node)
    array = b"\x1c\5array\1\0\0\3\4text"
    path = tmp_path / "dump.rdb"
    path.write_bytes(b"REDIS0014\0\1k\1v" + array + b"\0\1l\1w\xff" + bytes(8))

    assert 1 == leto_import(monkeypatch, node, path)
    told = capsys.readouterr().err
    assert 0 == redis.Redis(port=node.port).dbsize()
    assert 1 == leto_import(monkeypatch, node, path, "--skip-unknown")

    assert "cannot import array in database 0: Leto does not support arrays" in told
    assert "nothing was imported: use --skip-unknown" in told
    assert "2 keys read, 1 missing or incomplete" in capsys.readouterr().out
    assert {b"k", b"l"} == set(redis.Redis(port=node.port).keys())


def test_an_export_names_what_older_servers_cannot_load(new_node, monkeypatch, capsys, tmp_path):
    node = new_node("id1")
    start(node)
    client = redis.Redis(port=node.port)
    client.set("text", "x")
    client.hset("a hash", "field", "value")
    client.hexpire("a hash", 1_000, "field")
    client.execute_command("XADD", "orders", "IDMP", "shop", 1, "*", "field", "value")
    client.xadd("odd", {"field": bytes(16_378)})
    arguments = ["leto", "export", str(tmp_path / "dump.rdb"), "-a", str(node.port)]
    monkeypatch.setattr("sys.argv", arguments)

    assert 0 == main()

    expected = (
        'only Redis 7.4 and newer can load this file, since these hashes use field expiry: "a hash"'
    )
    messages = capsys.readouterr().err
    assert expected in messages
    assert "since these streams use XADD IDMP: orders. " in messages
    assert ": odd. For these servers, use --format redis-8.8" in messages


@pytest.mark.thorough
def test_an_import_waits_for_a_leader(cluster_of_three, monkeypatch, capsys, tmp_path):
    first, second, third = cluster_of_three
    path = tmp_path / "dump.rdb"
    path.write_bytes(b"REDIS0011\0\1k\1v\xff" + bytes(8))
    first.kill()
    second.kill()
    later = Timer(1.5, second.start)
    later.start()

    code = leto_import(monkeypatch, third, path)

    later.join()
    first.start()
    assert 0 == code, capsys.readouterr()


def test_redis_cli_makes_a_copy(source, new_node, redis_cli, tmp_path):
    node = new_node("id1")
    start(node)
    redis.Redis(port=node.port).hset("hash", "field", "value")

    subprocess.run(
        [redis_cli, "-p", str(node.port), "--rdb", tmp_path / "dump.rdb"],
        check=True,
        capture_output=True,
    )

    source.execute_command("DEBUG", "RELOAD", "NOSAVE")
    assert {b"field": b"value"} == source.hgetall("hash")


def test_redis_cli_gets_no_keys_if_it_asks_for_the_functions(new_node, redis_cli, tmp_path):
    node = new_node("id1")
    start(node)
    command = [redis_cli, "-p", str(node.port), "--functions-rdb", tmp_path / "functions.rdb"]

    run = subprocess.run(command, check=False, capture_output=True, text=True)

    assert 1 == run.returncode
    assert "use FUNCTION DUMP" in run.stderr
    assert not (tmp_path / "functions.rdb").exists()


def test_the_empty_filter_of_redis_cli_replica_is_accepted(new_node, redis_cli):
    node = new_node("id1")
    start(node)
    command = [redis_cli, "-p", str(node.port), "REPLCONF", "rdb-filter-only", ""]

    assert "OK\n" == subprocess.run(command, check=False, capture_output=True, text=True).stdout
