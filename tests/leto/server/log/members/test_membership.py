"""JOIN and LEAVE, at the leader."""

import attrs
import pytest

from leto.raft.actions import Committed, Refusal, Refused, RoleName, Unknown
from leto.raft.configuration import ChangeLease, ChangePriority
from leto.raft.types import EntryId, NodeId
from leto.resp import OK, ErrorReply
from leto.server.host.client_addresses import ClientAddresses
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.members.membership import Membership, check_peer_address
from leto.server.world import BytesReceived


def names(machine):
    return sorted(member.name for member in machine.raft.committed_configuration.members)


def text(reply):
    return reply.message


@pytest.mark.parametrize("address", ["nonsense", ":999", "0.0.0.0:999", "127.0.0.1:0", "host:x"])
def test_join_of_what_is_no_address_says_what_one_is(world, address):
    reply = world.client(world.founded()).execute(f"JOIN {address} id2")

    assert f"ERR '{address}' is not the host:port of a peer port" in text(reply)


def test_join_of_an_address_whose_node_has_another_name_is_refused(world):
    founder = world.founded()
    blank = world.machine(2, join=9)
    blank.start()
    client = world.client(founder)
    blank.consensus.identity.cluster_id = founder.consensus.identity.cluster_id

    reply = client.execute("JOIN 127.0.0.1:25379 id3")

    assert "is named 'id2', not 'id3'; nothing was changed" in text(reply)


def test_a_join_does_not_undo_a_leave_that_follows_its_commit_at_once(world):
    founder, joiner = world.founded(), world.machine(2, join=1)
    leaving = world.client(founder)
    founder.holds_disk = True
    joiner.start()
    while not founder.raft.configuration.named("id2"):
        founder.do_one_job()
    joiner.kill()  # so that it sends no other JOIN

    founder.release_disk_with(BytesReceived(leaving.connection, b"LEAVE id2\r\n"))
    world.run(1_000)

    assert [OK] == leaving.received()
    assert ["id1"] == names(founder)


def test_a_repeated_join_waits_for_the_new_address_too(world):
    founder, other = world.cluster(2)
    other.kill()
    moved = world.machine(2, peer_bind=":26379")
    moved.files = other.files
    moved.start()
    one, two = world.client(founder), world.client(founder)
    moved.holds_disk = True

    one.send("JOIN 127.0.0.1:26379 id2")
    world.run(200)
    two.send("JOIN 127.0.0.1:26379 id2")
    world.run(200)
    answered_early = two.received()
    moved.release_disk()
    world.run(200)

    assert ([], [OK]) == (answered_early, two.received())


def test_join_of_a_copy_of_our_data_is_refused(world):
    founder = world.founded()
    copy = world.machine(1, peer_bind=":16379", listen=":6379")
    copy.files = {name: data[:] for name, data in founder.files.items()}
    copy.start()

    reply = world.client(founder).execute("JOIN 127.0.0.1:16379 id1")

    assert "it is this node itself, or runs on a copy" in text(reply)
    assert ["id1"] == names(founder)


def test_join_of_a_node_of_another_cluster_is_refused(world):
    founder = world.founded()
    other = world.founded(2)

    reply = world.client(founder).execute("JOIN 127.0.0.1:25379 id2")

    assert "cannot reach 127.0.0.1:25379" in text(reply)
    assert "it belongs to cluster" in text(reply)
    assert (["id1"], ["id2"]) == (names(founder), names(other))


def test_join_of_an_address_that_another_member_has_is_refused(world):
    founder, other, _ = world.cluster(3)
    other.kill()
    stranger = world.machine(4, join=1, peer_bind=":25379")
    stranger.start()
    world.run(2_000)

    assert "belongs to 'id2'; send LEAVE id2 first" in stranger.stop.message
    assert ["id1", "id2", "id3"] == names(founder)


def test_the_first_join_shows_the_founder_its_own_address(world):
    founder, joiner = world.cluster(2)

    addresses = {name: member.address for name, member in joiner.members.items()}

    assert {"id1": "127.0.0.1:15379", "id2": "127.0.0.1:25379"} == addresses
    assert founder.role is RoleName.LEADER


def test_a_join_that_cannot_be_committed_is_unknown_in_the_end(world):
    _, other = world.cluster(2)
    joiner = world.machine(3, join=1)
    other.kill()

    joiner.start()
    world.run(5_000)

    reasons = [str(m["reason"]) for m in joiner.messages("cannot join yet, trying again")]
    assert "UNKNOWN the change may still be made" in reasons[0]
    assert "CLUSTERDOWN" in reasons[-1]
    assert joiner.stop is None


def test_loopback_and_other_addresses_do_not_mix():
    local, remote = "127.0.0.1:15379", "10.0.0.1:15379"

    assert check_peer_address("127.0.0.1:1", [local]) is None
    assert check_peer_address("10.0.0.2:1", [remote, ":1"]) is None
    assert "cannot mix" in str(check_peer_address("10.0.0.2:1", [local]))
    assert "-advertise" in str(check_peer_address("127.0.0.1:1", [remote]))


def test_leave_of_a_follower_ends_it_with_the_remedy(world):
    machines = world.cluster()

    assert OK == world.client(machines[0]).execute("LEAVE id3")

    assert ["id1", "id2"] == names(machines[0])
    world.run_until(lambda: machines[2].stop is not None)
    stop = machines[2].stop
    assert 5 == stop.exit_code  # which the manual's unit does not restart
    assert "removed" in stop.message or "not a member" in stop.message
    assert "move its data directory away and start id3 with -join" in stop.message


def test_a_repeated_leave_waits_until_the_first_is_committed(world):
    machines = world.cluster()
    one, two = world.client(machines[0]), world.client(machines[0])
    machines[2].holds_disk = True

    one.send("LEAVE id2")
    world.run(200)
    two.send("LEAVE id2")
    world.run(200)
    answered_early = two.received()
    machines[2].release_disk()
    world.run(200)

    assert [] == answered_early
    assert [OK] == one.received()
    assert [ErrorReply("ERR no such member 'id2'")] == two.received()


def test_the_last_voter_stays(world):
    client = world.client(world.founded())

    assert "is the last voter" in text(client.execute("LEAVE id1"))
    assert OK == client.execute("SET a b")


def test_leave_without_a_quorum_names_the_missing_members(world):
    machines = world.cluster()
    client = world.client(machines[0])
    machines[1].kill()
    machines[2].kill()

    reply = text(client.execute("LEAVE id3"))

    assert "CLUSTERDOWN no leader is known, not applied; no link to id2, id3" == reply
    world.run(3_000)
    later = text(client.execute("LEAVE id3"))
    assert later.startswith("CLUSTERDOWN no leader is known, not applied; no link to ")


class Bench:
    """Membership alone, over a core and links that say what the test wants."""

    def __init__(self, machine):
        self.turn = Turn()
        self.turn.begin(1_000_000, 0)
        self.is_leading = True
        self.status = machine.raft
        self.changes = []
        self.introduced = []
        self.replies = []
        self.client_addresses = ClientAddresses()
        leader = attrs.evolve(
            machine.consensus.identity.build_hello(blank=False),
            node_id=NodeId(9),
            client_address="10.0.0.1:5379",
        )
        self.client_addresses.on_hello(leader)
        self.machine = machine.node.status.machine
        self.timers = Timers(self.turn)
        self.membership = Membership(
            self, self.machine, self, self, machine.consensus.identity, machine.door
        )

    def request_changes(self, changes, then):
        (change,) = changes
        self.changes.append((change, then))

    def handshake_with(self, address, on_handshake):
        self.introduced.append(on_handshake)

    def is_up(self, node_id):
        return True

    def answer(self, outcome):
        self.changes.pop(0)[1](outcome)

    def pass_time(self, microseconds):
        self.turn.begin(self.turn.now + microseconds, 0)
        self.timers.run()


@pytest.fixture
def bench(world):
    """At the leader of three."""
    return Bench(world.cluster()[0])


@pytest.mark.plain
@pytest.mark.parametrize(
    "outcome,reply",
    [
        (Refused(Refusal.NOT_LEADER), errors.NO_LEADER),
        (Refused(Refusal.NOT_LEADER, NodeId(9)), errors.not_leader("10.0.0.1:5379")),
        (
            Refused(Refusal.FAILED),
            ErrorReply("ERR this node's disk has failed; nothing was changed"),
        ),
        (
            Unknown(),
            ErrorReply("UNKNOWN the change may still be made: LEAVE of id3 is not committed"),
        ),
    ],
)
def test_what_the_core_answers_is_told(bench, outcome, reply):
    bench.membership.leave("id3", bench.replies.append)

    bench.answer(outcome)

    assert [reply] == bench.replies


@pytest.mark.plain
@pytest.mark.parametrize(
    "refusal", [Refusal.CHANGE_PENDING, Refusal.LEADER_NOT_READY, Refusal.TRANSFER_PENDING]
)
def test_a_change_that_must_wait_is_looked_at_again(bench, refusal):
    bench.membership.leave("id3", bench.replies.append)

    bench.answer(Refused(refusal))
    assert [] == bench.changes
    assert bench.turn.now < (bench.timers.deadline or 0)
    bench.pass_time(50_000)

    assert 1 == len(bench.changes)
    assert [] == bench.replies


@pytest.mark.plain
def test_answers_that_come_after_patience_has_ended_are_dropped(bench):
    bench.membership.leave("id3", bench.replies.append)
    bench.membership.join("127.0.0.1:45379", "id4", "127.0.0.1:1", bench.replies.append)

    bench.pass_time(3_600_000)
    bench.answer(Committed(EntryId(1, 9)))
    bench.introduced[0]("too late")

    left, joined = map(text, bench.replies)
    assert "UNKNOWN the change may still be made: LEAVE of id3 is not committed" == left
    assert "CLUSTERDOWN the request timed out; nothing was changed" == joined
    assert bench.timers.deadline is None


@pytest.mark.plain
def test_a_priority_is_changed_by_the_members_name(bench):
    bench.membership.change_member(
        "id3", lambda node: ChangePriority(node, 7), bench.replies.append
    )
    bench.membership.change_member(
        "id9", lambda node: ChangePriority(node, 7), bench.replies.append
    )
    bench.answer(Committed(EntryId(1, 9)))

    assert [ErrorReply("ERR no such member 'id9'"), OK] == bench.replies


@pytest.mark.plain
def test_a_change_that_takes_too_long_may_still_be_made(bench):
    bench.membership.change_lease(ChangeLease(100_000), bench.replies.append)
    bench.membership.change_member(
        "id3", lambda node: ChangePriority(node, 7), bench.replies.append
    )

    bench.pass_time(3_600_000)

    assert [errors.CHANGE_UNKNOWN] * 2 == bench.replies
