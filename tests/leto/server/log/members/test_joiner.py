"""How a blank node gets into a cluster."""

import pytest

from leto.raft.config import Config
from leto.raft.configuration import MemberRole
from leto.resp import OK, ErrorReply, encode_reply
from leto.server.log.errors import TLS_ALERT, TLS_REQUIRED
from leto.server.log.members.probe import parse_probe_result
from leto.server.world import DiskSpaceMeasured


def roles(machine):
    return {m.name: m.role for m in machine.raft.committed_configuration.members}


def test_a_joiner_that_asks_a_follower_is_sent_to_the_leader(world):
    machines = world.cluster(2)
    joiner = world.machine(3, join=2)

    joiner.start()

    world.run_until(lambda: "id3" in roles(machines[0]))
    asked = [m["target"] for m in joiner.messages("asking to join")]
    assert ["127.0.0.1:2379", "127.0.0.1:1379"] == asked


def test_a_target_that_is_not_there_is_tried_again_and_said(world):
    founder = world.machine(1)
    joiner = world.machine(2, join=1)
    joiner.start()
    world.run(30_000)

    assert joiner.stop is None
    complaints = joiner.messages("cannot join yet, trying again")
    assert [{"target": "127.0.0.1:1379", "reason": "connection refused"}] * 3 == complaints

    founder.start()
    world.run_until(lambda: "id2" in roles(founder))


def test_a_node_whose_disk_has_no_room_waits_for_some_and_says_so(world):
    founder = world.machine(1)
    joiner = world.machine(2, join=1)
    joiner.start()
    joiner.tell(DiskSpaceMeasured(0))
    founder.start()
    world.run(5_000)

    assert ["id1"] == [*roles(founder)]
    complaint = joiner.messages("cannot join yet, trying again")[-1]
    assert "the disk is full: free some space, or lower -diskreserve" == complaint["reason"]

    joiner.tell(DiskSpaceMeasured(1 << 40))
    world.run_until(lambda: "id2" in roles(founder))


def test_a_node_that_joins_a_node_that_has_not_joined_waits(world):
    blank = world.machine(2, join=1)
    joiner = world.machine(3, join=2)

    blank.start()
    joiner.start()
    world.run(1_000)

    reasons = {m["reason"] for m in joiner.messages("cannot join yet, trying again")}
    assert {"it has not joined a cluster yet"} == reasons


def test_a_taken_name_ends_the_joiner_with_the_remedy_until_it_is_free(world):
    world.cluster(3)
    stranger = world.machine(2, join=1)
    world.machines[1].kill()

    stranger.start()
    world.run(3_000)

    assert 1 == stranger.stop.exit_code  # which units repeat: LEAVE makes it free
    assert "LEAVE id2 first" in stranger.stop.message
    assert "127.0.0.1:1379 refused the JOIN" in stranger.stop.message


def test_a_wiped_node_comes_back_after_leave(world):
    machines = world.cluster(3)
    machines[2].kill()
    machines[2].files.clear()

    assert OK == world.client(machines[0]).execute("LEAVE id3")
    machines[2].start()

    world.run_until(lambda: roles(machines[0]).get("id3") is MemberRole.VOTER)


def test_join_is_ignored_once_the_log_knows_the_cluster(world):
    founder, joiner = world.cluster(2)

    joiner.kill()
    joiner.start()
    world.run(1_000)

    assert 1 == len(joiner.messages("asking to join"))
    assert "id2" in roles(founder)


def test_a_joiner_that_dies_before_it_is_in_asks_again(world):
    founder = world.founded()
    joiner = world.machine(2, join=1)
    joiner.start()
    joiner.kill()

    joiner.start()

    world.run_until(lambda: roles(founder).get("id2") is MemberRole.VOTER)


@pytest.mark.parametrize(
    "reply",
    ["LOADING wait", "CLUSTERDOWN no", "UNKNOWN perhaps", "BUSY now", "not leader nonsense"],
)
def test_a_passing_refusal_is_no_end(world, reply):
    joiner = world.machine(2, join=1)
    talk = _Talk(world, joiner)

    talk.answer(b"$24\r\ncluster_id:" + b"%013d" % 5 + b"\r\n")
    talk.answer(encode_reply(ErrorReply(reply), 2))

    assert joiner.stop is None
    assert reply in [m["reason"] for m in joiner.messages("cannot join yet, trying again")]


@pytest.mark.parametrize(
    "answer,reason",
    [
        (b"HTTP/1.1 400 Bad Request\r\n", "not a Leto node"),
        (b"LR\x00\x01", "that is a Raft port (-raftbind): use the member's client port (-listen)"),
    ],
)
def test_a_port_that_serves_no_clients_is_told(world, answer, reason):
    joiner = world.machine(2, join=1)

    _Talk(world, joiner).answer(answer)

    (complaint,) = joiner.messages("cannot join yet, trying again")
    assert str(complaint["reason"]).startswith(reason)


def test_a_node_without_tls_is_told_what_it_lacks(world):
    joiner = world.machine(2, join=1)

    _Talk(world, joiner).answer(encode_reply(TLS_REQUIRED, 2))

    assert 1 == joiner.stop.exit_code
    assert joiner.stop.message.endswith(
        "uses TLS: start this node with -tls-cert, -tls-key and -tls-ca too"
    )


@pytest.mark.parametrize("answer", [TLS_ALERT, encode_reply(TLS_REQUIRED, 2)])
def test_a_node_with_a_secret_and_without_tls_is_told_what_it_lacks(world, answer):
    joiner = world.machine(2, join=1, secret="s3cret")

    _Talk(world, joiner).answer(answer)

    (complaint,) = joiner.messages("cannot join yet, trying again")
    assert str(complaint["reason"]).startswith("it uses TLS: start this node with -tls-cert")
    assert joiner.stop is None


def test_a_conversation_that_ends_or_stalls_is_begun_again(world):
    joiner = world.machine(2, join=1)
    talk = _Talk(world, joiner)

    talk.disconnect()
    world.run(300)
    talk.founder.kill()
    world.run(7_000)

    reasons = [m["reason"] for m in joiner.messages("cannot join yet, trying again")]
    assert "the client hung up" == reasons[0]
    assert len(reasons) >= 2


@pytest.mark.parametrize(
    "info,cluster_id",
    [
        (b"# Raft\r\ncluster_id:00000000000000ff\r\n", 255),
        (b"# Raft\r\nrole:leader\r\n", 0),
        (b"cluster_id:hello\r\n", 0),
        (b"cluster_id:" + b"f" * 17, 0),
        (b"", 0),
    ],
)
def test_cluster_id_is_read_from_info(info, cluster_id):
    assert cluster_id == parse_probe_result(info).cluster_id


class _Talk:
    """A joiner, and a target that says only what the test wants: its process is frozen."""

    def __init__(self, world, joiner):
        self.world = world
        self.founder = world.machine(1)
        self.founder.start()
        self.founder.is_frozen = True
        joiner.start()

    def answer(self, data):
        (end,) = self.founder.ends.values()
        end.other.receive(data)
        self.world.settle()

    def disconnect(self):
        (end,) = self.founder.ends.values()
        end.other.close("the client hung up")
        self.world.settle()


def test_an_ok_is_followed_by_another_question_if_nothing_comes_of_it(world):
    joiner = world.machine(2, join=1)
    talk = _Talk(world, joiner)
    talk.answer(b"=28\r\ntxt:cluster_id:" + b"%013d" % 5 + b"\r\n")
    assert 1 == len(joiner.messages("asking to join"))

    talk.answer(b"+OK\r\n")
    assert not talk.founder.ends
    world.run(6_100)

    assert joiner.stop is None
    assert 1 == len(talk.founder.ends)


def test_a_target_that_goes_while_its_cluster_is_written_down_is_not_asked(world):
    joiner = world.machine(2, join=1)
    talk = _Talk(world, joiner)
    joiner.holds_disk = True
    talk.answer(b"$24\r\ncluster_id:" + b"%013d" % 5 + b"\r\n")

    talk.disconnect()
    joiner.release_disk()

    assert [] == joiner.messages("asking to join")


def test_a_joiner_does_not_ask_again_during_a_slow_snapshot_transfer(world):
    founder = world.founded(raft=Config(snapshot_chunk_bytes=8, trailing_entries=0))
    client = world.client(founder)
    client.execute(f"SET key {'x' * 2000}")
    client.execute("SNAPSHOT")
    joiner = world.machine(2, join=1)
    joiner.start_with_held_disk()

    for _ in range(100):
        world.run(200)
        if joiner.jobs:
            joiner.do_one_job()

    assert joiner.raft.snapshot_arriving is not None
    assert 1 == len(joiner.messages("asking to join"))


def test_a_joiner_contacts_no_other_node_until_its_cluster_id_is_durable(world):
    joiner = world.machine(2, join=1)
    talk = _Talk(world, joiner)
    joiner.holds_disk = True
    talk.answer(b"$24\r\ncluster_id:" + b"%013d" % 5 + b"\r\n")
    talk.disconnect()
    talk.founder.ends.clear()

    world.run(1_000)
    assert not talk.founder.ends

    joiner.release_disk()
    world.run(1_000)
    assert 1 == len(talk.founder.ends)


def test_a_node_that_has_joined_does_not_ask_again(world):
    _, joiner = world.cluster(2)

    world.run(7_000)

    assert 1 == len(joiner.messages("asking to join"))
