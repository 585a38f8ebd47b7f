"""The complete example of a driver, on simulated hosts. n1 founds the cluster, and leads first."""

import importlib
import socket
import time
from contextlib import suppress

import pytest

from examples import sqlite_driver
from examples.sqlite_cluster import ask
from examples.sqlite_driver import CLIENT_PORT, HEADER, PEER_PORT_OFFSET, Counter, found, main
from leto.raft.actions import RoleName
from leto.raft.messages import TimeoutNow
from leto.wire import Ping, encode
from leto_sim.programs import world
from tests.support.releases import RELEASE_0_10, unpack
from tests.support.services import add_over_udp, start_sqlite_cluster

NAMES = ["n1", "n2", "n3"]
ALL_VOTE = "n1 voter, n2 voter, n3 voter"
simulated = world.test(hosts=3, seeds=2, long_delays=False)


def status_of(w, name):
    return [node.status for node in w.raft.nodes if node.name == name][-1]


def replies_to(datagrams, port=CLIENT_PORT):
    """Send datagrams to n1, and return the replies."""
    replies = []
    with socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(TimeoutError):
        udp.settimeout(1)
        for datagram in datagrams:
            udp.sendto(datagram, ("n1", port))
        while True:
            replies.append(udp.recv(100))
    return replies


@simulated
def test_a_lost_disk_loses_no_addition_although_the_other_hosts_reboot(w):
    leader, lagging, wiped = w.hosts
    start_sqlite_cluster(w.hosts)
    lagging.kill()
    ask(NAMES, "101")

    wiped.erase_disk()
    leader.kill()
    lagging.start()
    wiped.start()
    time.sleep(6)
    leader.start()

    assert "101" == ask(NAMES, "get")
    assert "ok" == ask(NAMES, "remove n3")
    assert "101" == ask(["n3"], "get")


@simulated
def test_a_start_in_a_wrong_directory_removes_no_member(w):
    start_sqlite_cluster(w.hosts)
    members = status_of(w, "n1").configuration
    w.hosts[2].kill()
    (w.hosts[2].directory / "wrong").mkdir()

    w.hosts[2].start(main, "n3", NAMES, w.hosts[2].directory / "wrong")
    time.sleep(10)

    assert members == status_of(w, "n1").configuration
    assert not status_of(w, "n3").was_admitted


@simulated
def test_a_new_node_ignores_the_messages_for_the_former_node_at_its_address(w):
    start_sqlite_cluster(w.hosts)
    w.hosts[2].erase_disk()

    w.hosts[2].start(main, "n3", [])
    time.sleep(3)

    assert 0 == status_of(w, "n3").current_term


@simulated
def test_a_follower_catches_up_while_sixteen_clients_write(w):
    def write_for(seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            udp.recv(100)
            udp.sendto(b"1", ("n1", CLIENT_PORT))

    start_sqlite_cluster(w.hosts)
    w.hosts[0].slow_disk(0.02)
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        for _ in range(16):
            udp.sendto(b"1", ("n1", CLIENT_PORT))
        w.hosts[2].kill()
        write_for(2)
        missed_index = status_of(w, "n1").last_applied

        w.hosts[2].start()
        write_for(4)

    assert status_of(w, "n3").last_applied > missed_index


@simulated
def test_a_request_may_end_with_a_newline(w):
    start_sqlite_cluster(w.hosts)

    assert [b"-5"] == replies_to([b"-5\n"])
    assert [b"-5"] == replies_to([b"get\n"])


@simulated
def test_a_malformed_request_is_dropped(w):
    start_sqlite_cluster(w.hosts)
    additions = [b"", b"\xff", b"x", b"1.5", b"1 a b", b"get 1", b"9" * 5_000]
    changes = [b"remove", b"join x n4", b"join 1 n4:70000", b"join 1 n4:x", b"join 1 \0"]

    assert [] == replies_to(additions + changes)
    assert ["1", ALL_VOTE] == [ask(NAMES, "1"), ask(NAMES, "members")]


@simulated
def test_a_malformed_message_is_dropped(w):
    start_sqlite_cluster(w.hosts)
    header, frame = HEADER.pack(1, status_of(w, "n1").node_id), encode(TimeoutNow(term=0))
    bodies = [b"", b"x" * 50, frame[:-1], frame * 2, encode(Ping())]

    replies_to([b"", b"x", *(header + body for body in bodies)], CLIENT_PORT + PEER_PORT_OFFSET)

    assert "1" == ask(["n1"], "1")


@simulated
def test_a_failed_send_is_dropped(w):
    start_sqlite_cluster(w.hosts)

    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        sqlite_driver.send(udp, b"1" * 2**16, ("n1", CLIENT_PORT))  # too long for UDP
        sqlite_driver.send(udp, b"2", ("n1", CLIENT_PORT))

        assert b"2" == udp.recv(100)


@simulated
def test_a_request_with_an_id_counts_once_also_after_a_snapshot_and_a_new_leader(w):
    start_sqlite_cluster(w.hosts)
    assert ["5", "5"] == [ask(NAMES, "5 first"), ask(NAMES, "5 first")]
    for _ in range(40):
        ask(NAMES, "1")

    for host in w.hosts:
        host.kill()
    for host in w.hosts[1:]:
        host.start()

    assert ["5", "45"] == [ask(NAMES, "5 first"), ask(NAMES, "get")]


def test_the_counter_forgets_the_oldest_id_first_also_after_a_restore(monkeypatch):
    monkeypatch.setattr(sqlite_driver, "REQUEST_IDS_MAX", 2)
    original, counter = Counter(), Counter()
    original.add(1, "z")
    original.add(1, "a")

    counter.restore(original.snapshot())
    counter.add(1, "m")

    assert [2, 3, 4] == [counter.add(1, request_id) for request_id in "amz"]


@world.test(hosts=3, seeds=1, long_delays=False)
def test_a_follower_gets_more_data_than_a_datagram_holds(w):
    start_sqlite_cluster(w.hosts)
    w.hosts[2].kill()
    for number in range(500):
        ask(["n1"], f"1 {number:0190}")

    w.hosts[2].start()

    assert "500" == ask(["n3"], "get")
    assert status_of(w, "n3").snapshot.size_bytes > 2**16


@pytest.mark.parametrize("count", [2, 3])
@simulated
def test_a_leader_that_is_stopped_hands_over_without_an_election_timeout(w, count):
    start_sqlite_cluster(w.hosts[:count])

    w.hosts[0].stop()
    time.sleep(0.5)

    assert not w.hosts[0].is_running
    assert RoleName.LEADER in [status_of(w, name).role for name in NAMES[1:count]]


@simulated
def test_a_leader_stops_although_nobody_can_take_over(w):
    start_sqlite_cluster(w.hosts)
    w.isolate(w.hosts[0])

    w.hosts[0].stop()
    time.sleep(4)

    assert not w.hosts[0].is_running


@pytest.mark.parametrize("name,rest", [("n1", "n2 voter, n3 voter"), ("n2", "n1 voter, n3 voter")])
@simulated
def test_a_removed_node_exits_and_no_other_does(w, name, rest):
    start_sqlite_cluster(w.hosts)

    assert "ok" == ask(NAMES, f"remove {name}")
    time.sleep(4)

    assert [name] == [host.name for host in w.hosts if not host.is_running]
    assert rest == ask(NAMES, "members")


@simulated
def test_an_impossible_removal_is_an_error(w):
    start_sqlite_cluster(w.hosts[:1])

    assert "error: no such member" == ask(NAMES, "remove n2")
    assert "error: the last voter cannot be removed" == ask(NAMES, "remove n1")


@pytest.mark.parametrize("healthy", ["n1", "n2"])
@pytest.mark.parametrize("is_leader_new", [False, True])
@simulated
def test_removing_the_wrong_member_after_a_lost_disk_is_refused(w, healthy, is_leader_new):
    start_sqlite_cluster(w.hosts)
    ask(NAMES, "101")
    w.hosts[2].erase_disk()
    w.hosts[2].start()
    if is_leader_new:
        w.hosts[0].kill()
        w.hosts[0].start()
    else:
        time.sleep(0.5)

    with pytest.raises(TimeoutError, match="the remaining voters would have no majority"):
        ask(NAMES, f"remove {healthy}")

    assert "ok" == ask(NAMES, "remove n3")
    assert "101" == ask(["n3"], "get")


@simulated
def test_a_removed_node_that_is_started_again_says_what_it_needs(w, capsys):
    start_sqlite_cluster(w.hosts)
    w.hosts[2].kill()
    ask(NAMES, "remove n3")
    time.sleep(3)
    capsys.readouterr()

    w.hosts[2].start()
    time.sleep(3)

    assert "if it was removed, it needs an empty directory" in capsys.readouterr().out


@world.test(hosts=4, seeds=2, long_delays=False)
def test_a_member_follows_a_leader_that_has_joined_while_it_was_down(w):
    start_sqlite_cluster(w.hosts[:3])
    w.hosts[2].kill()
    w.hosts[3].start(main, "n4", NAMES)
    time.sleep(2)
    assert "ok" == ask(NAMES, "remove n2")
    ask(NAMES, "7")
    w.hosts[0].stop()  # only n4 can take over
    time.sleep(1)

    w.hosts[2].start()

    assert "7" == ask(["n3"], "get")


def test_a_directory_is_founded_only_once(tmp_path):
    found("7001", tmp_path)

    with pytest.raises(ValueError, match="a node has already used this directory"):
        found("7001", tmp_path)


@simulated
def test_a_node_that_has_asked_to_join_cannot_found_a_cluster(w):
    w.hosts[0].start(main, "n1", NAMES)
    time.sleep(3)
    w.hosts[0].kill()

    def misuse():
        with pytest.raises(ValueError, match="a node has already used this directory"):
            found("n1")

    w.hosts[0].run(misuse)


@simulated
def test_a_members_directory_serves_neither_a_new_cluster_nor_another_name(w):
    start_sqlite_cluster(w.hosts)
    w.hosts[1].kill()

    def misuse():
        with pytest.raises(ValueError, match="a node has already used this directory"):
            found("n2")
        with pytest.raises(ValueError, match="belongs to n2, not to n2:7002"):
            main("n2:7002", NAMES)

    w.hosts[1].run(misuse)


@pytest.fixture
def released_driver(tmp_path, monkeypatch):
    released = unpack(RELEASE_0_10, tmp_path / "release") / "examples" / "sqlite_driver.py"
    released.rename(tmp_path / "released_sqlite_driver.py")
    monkeypatch.syspath_prepend(tmp_path)
    return importlib.import_module("released_sqlite_driver")


@simulated
def test_a_copy_of_the_released_example_still_runs(w, released_driver):
    for node_id, host in enumerate(w.hosts, 1):
        host.start(released_driver.main, node_id)
    time.sleep(5)

    assert {5, None} == {add_over_udp(host, 5) for host in w.hosts}
