"""Random keys go from a real server to Leto and back, and must be the same at each stop."""

from importlib import import_module
from itertools import islice, product

import pytest

from leto_adapters.cluster_client.connection import fetch_info
from leto_adapters.commands import export, split
from leto_adapters.importing import dumps, keys
from leto_adapters.processes import wait_until
from tests.support.random_keys import RandomKeys, connect, describe_keys
from tests.support.real_nodes import start
from tests.support.redis_source import followed, read_until

import_main = import_module("leto_adapters.commands.import").main

EXPORT_FORMATS = {
    "redis-server=7.2": "redis-7",
    "redis-server=8": "redis-8.8",
    "valkey-server=9": "valkey",
}
METHODS = ["dump", "aof", "aof-without-rdb", "keys", "follow"]


@pytest.fixture(scope="module")
def node(new_node):
    node = new_node("id1")
    start(node)
    return node


@pytest.fixture(scope="module")
def two_shards(new_node):
    first = new_node("a1")
    start(first)
    second = new_node("b1", "-join", f"127.0.0.1:{first.port}")
    start(second)
    assert 0 == split.main(["b1", "--anyway", "-a", str(first.port)])
    return first, second


@pytest.fixture
def old_server(new_server, release):
    flags = "--enable-debug-command local --auto-aof-rewrite-percentage 0 --logfile log"
    server = new_server(*flags.split(), release=release)
    server.ping()
    with connect(server.connection_pool.connection_kwargs["port"]) as client:
        yield client


@pytest.fixture
def small_thresholds(monkeypatch):
    """Make an import in this process treat values of a few kilobytes as large ones."""
    monkeypatch.setattr(dumps, "STRING_BYTES", 4_096)
    monkeypatch.setattr(keys, "STRING_BYTES", 4_096)
    monkeypatch.setattr(keys, "LARGE_VALUE_BYTES", 4_096)


def move_to_leto(method, old_server, node, directory, write):
    """Import from `old_server`. `write` is called after the snapshot if the method has one.

    Redis does not replicate all state of streams, such as pending entries that were deleted. So
    after an import of commands, the server reloads its own append-only file, and is then the
    reference for what these commands contain.
    """
    flags = ["--replace", "-a", str(node.port)]
    port = old_server.address.port
    if method in {"dump", "keys"}:
        write()
        old_server.execute_checked("SAVE")
        origin = directory / "dump.rdb" if method == "dump" else f"redis://127.0.0.1:{port}"
        assert 0 == import_main([str(origin), *flags])
        return
    preamble = "no" if method == "aof-without-rdb" else "yes"
    settings = ("aof-use-rdb-preamble", preamble, "appendonly", "yes")
    old_server.execute_checked("CONFIG", "SET", *settings)
    assert wait_until(lambda: not is_rewriting(old_server), timeout_s=60)
    if method == "follow":
        follow_and_switch(old_server, node, write)
    else:
        write()
    old_server.execute_checked("DEBUG", "LOADAOF")
    if method != "follow":
        assert 0 == import_main([str(directory / "appendonlydir"), *flags])


def follow_and_switch(old_server, node, write):
    flags = ("--replace", "--skip-unknown")  # a loss must end the import, not make it ask
    with followed(old_server.address.port, node, *flags, password="") as importer:
        output = read_until(importer, "now replicating new writes")
        write()
        output += importer.communicate("\n")[1]
    assert 0 == importer.returncode, output
    old_server.execute_checked("CLIENT", "UNPAUSE")
    old_server.execute_checked("CONFIG", "SET", "min-replicas-to-write", 0)


def is_rewriting(server):
    info = fetch_info(server)
    return "1" in {info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"]}


def find_differences(expected, actual, path=()):
    """Yield a short text for each difference; pytest's own would fill many screens."""
    if expected == actual:
        return
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name in expected | actual:
            yield from find_differences(expected.get(name), actual.get(name), (*path, name))
    elif isinstance(expected, tuple | list) and len(expected) == len(actual or ()):
        for index, pair in enumerate(zip(expected, actual, strict=True)):
            yield from find_differences(*pair, (*path, index))
    else:
        yield f"{path!r:.200}: {expected!r:.100} became {actual!r:.100}"


def assert_same_keys(expected, actual):
    differences = list(islice(find_differences(expected, actual), 10))
    assert not differences, "\n".join(differences)


def check_round_trip(release, method, old_server, nodes, tmp_path, *, seed, keys_per_type):
    """Move random keys to the shards `nodes`, and back if there is only one."""
    random_keys = RandomKeys(old_server, seed)
    directory = tmp_path / str(old_server.address.port)
    for node in nodes:
        with connect(node.port) as leto:
            leto.execute_checked("FLUSHALL")

    random_keys.create(keys_per_type)
    if keys_per_type is None:
        random_keys.create_large()
    random_keys.change(40 * (keys_per_type or 5))

    def write():
        random_keys.create(keys_per_type or 2)
        random_keys.change(40 * (keys_per_type or 40))

    move_to_leto(method, old_server, nodes[0], directory, write)

    expected, imported = describe_keys(old_server), {}
    for node in nodes:
        with connect(node.port) as leto:
            imported |= describe_keys(leto)
    assert_same_keys(expected, imported)
    if len(nodes) == 1:
        flags = ["--format", EXPORT_FORMATS[release], "-a", str(nodes[0].port)]
        assert 0 == export.main([str(directory / "dump.rdb"), *flags])
        old_server.execute_checked("DEBUG", "RELOAD", "NOSAVE")
        assert_same_keys(expected, describe_keys(old_server))


@pytest.mark.parametrize(
    "release, method",
    [("redis-server=7.2", "dump"), ("redis-server=8", "aof"), ("valkey-server=9", "follow")],
)
@pytest.mark.usefixtures("small_thresholds")
def test_a_few_keys_survive_the_round_trip(release, method, old_server, node, tmp_path):
    check_round_trip(release, method, old_server, [node], tmp_path, seed=1, keys_per_type=1)


@pytest.mark.thorough
@pytest.mark.parametrize("release, method", list(product(EXPORT_FORMATS, METHODS)))
@pytest.mark.usefixtures("small_thresholds")
def test_keys_that_count_as_large_survive_the_round_trip(
    release, method, old_server, node, tmp_path
):
    seed = f"{release} {method}"
    check_round_trip(release, method, old_server, [node], tmp_path, seed=seed, keys_per_type=5)


@pytest.mark.thorough
@pytest.mark.parametrize("release, method", list(product(EXPORT_FORMATS, METHODS)))
def test_keys_of_every_size_survive_the_round_trip(release, method, old_server, node, tmp_path):
    seed = f"{method} {release}"
    check_round_trip(release, method, old_server, [node], tmp_path, seed=seed, keys_per_type=None)


@pytest.mark.thorough
@pytest.mark.parametrize("release", ["redis-server=8"])
@pytest.mark.parametrize("method", ["dump", "aof", "keys", "follow"])
def test_each_key_arrives_at_its_shard(release, method, old_server, two_shards, tmp_path):
    old_server.execute_checked("MSET", *range(200))
    library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
    old_server.execute_checked("FUNCTION", "LOAD", library)

    check_round_trip(release, method, old_server, two_shards, tmp_path, seed=2, keys_per_type=3)

    for node in two_shards:
        with connect(node.port) as leto:
            assert 1 == leto.execute("FCALL", "one", 0)
