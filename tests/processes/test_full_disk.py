"""A node on a disk that fills up, as its users meet it."""

import contextlib
import itertools
import subprocess

import pytest
import redis

from leto.resp import OK
from leto_adapters.processes import wait_until
from tests.support.real_nodes import start

pytestmark = pytest.mark.root

MIB = 1 << 20
HANDS_OVER = "transferring leadership: this node's disk is still full"


@pytest.fixture
def new_disk(tmp_path):
    """Makes file systems of 64 MiB."""
    made = []

    def make():
        place = tmp_path / f"disk{len(made)}"
        place.mkdir()
        options = ("-t", "tmpfs", "-o", f"size={64 * MIB}", "tmpfs", str(place))
        try:
            subprocess.run(("mount", *options), check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(f"only root may mount a small disk here: {error}")
        made.append(place)
        return place

    yield make
    for place in made:
        subprocess.run(("umount", "--lazy", str(place)), check=True)


@pytest.fixture
def small_disk(new_disk):
    return new_disk()


def test_a_full_disk_refuses_writes_until_there_is_room(new_node, small_disk):
    node = new_node("id1", "-diskreserve", "32mb", raftdir=str(small_disk / "data"))
    start(node)
    client = redis.Redis(port=node.port)
    assert client.set("a", "b")

    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(40 * MIB))

    def is_refused():
        try:
            client.set("a", "c")
        except redis.ResponseError as error:
            assert str(error).startswith("MISCONF the leader's disk is full, not applied")  # noqa: PT017
            return True
        return False

    assert wait_until(is_refused, timeout_s=60)
    assert client.get("a") in {b"b", b"c"}
    ballast.unlink()
    assert wait_until(lambda: not is_refused(), timeout_s=60)
    assert b"c" == client.get("a")


def test_a_node_that_fills_its_disk_by_itself_is_emptied_by_its_clients(new_node, small_disk):
    node = new_node("id1", "-diskreserve", "24mb", raftdir=str(small_disk / "data"))
    start(node)
    client = redis.Redis(port=node.port)

    with pytest.raises(redis.ResponseError, match="disk is full"):
        _set_for_ever(client)

    assert node.exit_code is None
    assert "aof_last_write_status:err" in str(node.execute("INFO", "persistence"))
    assert MIB == node.execute("STRLEN", "a")

    assert 1 == node.execute("DEL", "a")

    assert wait_until(lambda: OK == node.execute("SET", "a", "b"), timeout_s=60)
    # The log has gone; the snapshot may be of the moment before, and have the last value.
    assert sum(file.stat().st_size for file in (small_disk / "data").iterdir()) < 3 * MIB


def test_a_cluster_that_fills_its_disks_goes_on_when_its_clients_delete_something(
    new_node, new_disk
):
    first = new_node("id1", "-diskreserve", "16mb", raftdir=str(new_disk() / "data"))
    flags = ("-diskreserve", "16mb", "-join", f"127.0.0.1:{first.port}")
    others = [new_node(name, *flags, raftdir=str(new_disk() / "data")) for name in ("id2", "id3")]
    for node in (first, *others):
        start(node)
    client = redis.Redis(port=first.port)

    with pytest.raises(redis.ResponseError, match="MISCONF"):
        _set_for_ever(client, "key {}")
    assert wait_until(lambda: OK == first.execute("FLUSHALL"), timeout_s=60)

    # If a snapshot has kept the leader's disk full for a second longer, another node now leads.
    nodes = (first, *others)
    assert wait_until(lambda: OK in [node.execute("SET", "a", "b") for node in nodes], timeout_s=60)
    assert all(node.exit_code is None for node in nodes)


@pytest.mark.thorough
def test_a_follower_whose_disk_is_full_to_the_brim_comes_back(new_node, small_disk):
    leader = new_node("id1")
    start(leader)
    flags = ("-join", f"127.0.0.1:{leader.port}", "-diskreserve", "8mb", "-reads", "local")
    full = new_node("id2", *flags, raftdir=str(small_disk / "data"))
    other = new_node("id3", *flags)
    start(full)
    start(other)
    client = redis.Redis(port=leader.port)
    assert client.set("before", "b")
    ballast = small_disk / "ballast"
    _fill(ballast)

    for number in range(300):
        assert client.set("a", 100_000 * bytes((number % 256,)))
    assert full.exit_code is None
    assert "aof_last_write_status:err" in str(full.execute("INFO", "persistence"))
    ballast.unlink()

    assert wait_until(lambda: 100_000 == full.execute("STRLEN", "a"), timeout_s=60)
    assert full.exit_code is None


@pytest.mark.thorough
def test_a_leader_whose_disk_stays_full_hands_over(cluster_of_three):
    """Every disk is full for a node that is to keep more in reserve than there is."""
    first, full, other = cluster_of_three
    assert 0 == full.stop()
    full.flags = (*full.flags, "-diskreserve", "1000000gb")
    start(full)

    assert OK == first.execute("RAFT", "TRANSFER", full.name)

    assert wait_until(lambda: HANDS_OVER in full.log.read_text(), timeout_s=60)
    assert wait_until(
        lambda: OK in {n.execute("SET", "a", "b") for n in (first, other)}, timeout_s=60
    )
    assert full.exit_code is None


def _fill(ballast):
    with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(4096))


def _set_for_ever(client, key="a"):
    """Until that is refused; the fate of a write that was under way may be unknown before."""
    for number in itertools.count():
        try:
            client.set(key.format(number), MIB * bytes((number % 256,)))
        except redis.ResponseError as error:
            if not str(error).startswith("UNKNOWN"):
                raise
