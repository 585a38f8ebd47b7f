"""Group commit."""

import attrs
import pytest

from leto.raft.actions import Refusal
from leto.raft.config import Config
from leto.raft.entries import Command
from leto.resp import OK, ErrorReply, encode_requests
from leto.server import Limits
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.keys.large_writes import ReservedMemory
from leto.server.log import errors
from leto.server.log.batches import FAR_FUTURE_US, WriteBatcher
from leto.server.log.entries import HEADER
from leto.server.log.pending import InternalRequester, PendingRead, PendingWrite
from leto.server.log.refusals import error_for_refusal
from leto.server.world import BytesReceived

PATIENT = Config(election_timeout_min_us=10_000_000, election_timeout_max_us=20_000_000)


def commands(machine):
    """The requests of each batch that was applied."""
    return [
        entry.payload.data[HEADER.size :]
        for entry in machine.applied
        if isinstance(entry.payload, Command)
    ]


def test_what_waits_when_leadership_is_lost_is_certainly_not_applied(world):
    machines = world.cluster()
    client = world.client(machines[0])
    reader = world.client(machines[0])
    machines[0].holds_disk = True
    client.send("INCR n")
    client.send("INCR n", "INCR n")
    reader.send("GET n")
    for other in machines[1:]:
        other.kill()

    world.run(1_000)

    unknown = ErrorReply("UNKNOWN the write may still be applied")
    replies = client.received()
    world.run(4_000)
    replies += client.received()
    assert [unknown, errors.NO_LEADER, errors.NO_LEADER] == replies


def test_what_waits_for_four_seconds_is_withdrawn_and_never_applied(world):
    machine = world.founded(raft=PATIENT)
    client, later = world.client(machine), world.client(machine)
    machine.holds_disk = True
    client.send("SET a 1")
    client.send("SET b 1", "GET b", "SET b 2")
    world.run(1_000)
    later.send("SET c 1")

    world.run(3_001)
    machine.release_disk()

    unknown, refused = errors.UNKNOWN, errors.NOT_PROPOSED
    assert [unknown, refused, errors.READ_TIMED_OUT, refused] == client.received()
    assert [OK] == later.received()
    assert [b"1", None, b"1"] == [later.execute(f"GET {key}") for key in "abc"]


def test_a_read_stays_behind_its_connections_write_when_others_lose_patience(world):
    machine = world.founded(raft=PATIENT)
    others = [world.client(machine) for _ in range(3)]
    later = world.client(machine)
    machine.holds_disk = True
    for other in others:
        other.send("SET a 1")
    world.run(1_000)
    later.send("SET b 1", "GET b")

    world.run(3_001)
    machine.release_disk()

    assert [OK, b"1"] == later.received()


def test_too_much_uncommitted_is_refused_as_busy(world):
    raft = attrs.evolve(world.quick, uncommitted_bytes_max=2_000)
    machine = world.founded(raft=raft, limits=Limits(writes_in_flight_max=5))
    client = world.client(machine)
    machine.holds_disk = True

    for _ in range(5):
        client.send("SET a " + "x" * 1_500)
    machine.release_disk()

    replies = client.received()
    assert OK == replies[0]
    assert errors.TOO_MUCH_UNCOMMITTED in replies


@pytest.mark.parametrize(
    "reason,text",
    [
        (Refusal.NOT_LEADER, "CLUSTERDOWN no leader is known, not applied"),
        (Refusal.TOO_MUCH_UNCOMMITTED, errors.TOO_MUCH_UNCOMMITTED.message),
        (Refusal.DISK_FULL, errors.DISK_FULL.message),
        (Refusal.DISKS_FULL, errors.DISKS_FULL.message),
        (Refusal.FAILED, "CLUSTERDOWN this node's disk has failed, not applied"),
    ],
)
def test_a_refusal_says_that_nothing_was_applied(reason, text):
    assert ErrorReply(text) == error_for_refusal(reason)


def test_a_refused_batch_refuses_its_writes_and_leaves_its_reads_to_their_own_leave(connection):
    batches = WriteBatcher(Turn(), Limits(), 1)
    read = PendingRead(connection, [(b"GET", b"a")], received_at=0, is_local=False)
    write = PendingWrite(connection, [(b"SET", b"a", b"1")], received_at=0)
    connection.unbatched_reads.append(read)
    batches.add(write, b"")

    batches.reject(batches.seal(1), errors.TOO_MUCH_UNCOMMITTED)

    assert read.encoded_reply is None
    assert write.encoded_reply.startswith(b"-BUSY")
    assert not batches.open_batch.command_count
    assert not batches.has_in_flight


@pytest.mark.plain
def test_the_next_applied_batch_frees_the_hooks_of_those_that_a_snapshot_contained(connection):
    class Pop(PendingWrite):
        def late_reply_hook(self):
            return print

    batches, batch_ids = WriteBatcher(Turn(), Limits(), 1), []
    for _ in range(2):
        batches.add(Pop(connection, [(b"LPOP", b"a")], received_at=0), b"x")
        batch_ids.append(batches.seal(1).batch_id)
        batches.on_snapshot_restored(1)

    assert {0: print} == batches.take_late_reply_hooks(batch_ids[1])

    assert [None, None] == [batches.take_late_reply_hooks(each) for each in batch_ids]


def test_what_makes_room_is_not_held_for_a_write_that_was_refused(connection):
    batches = WriteBatcher(Turn(), Limits(), 1)
    growing, deleting = (
        PendingWrite(connection, [(b"DEL", b"a")], received_at=0) for _ in range(2)
    )
    batches.add(growing, b"x", may_grow=True)
    batches.reject(batches.seal(1), errors.DISK_FULL)

    batches.add(deleting, b"x", may_grow=False)

    assert not batches.seal(1).may_grow


@pytest.mark.parametrize("is_rejected", [False, True])
def test_a_dump_keeps_its_memory_reserved_while_it_is_in_any_batch(connection, is_rejected):
    turn = Turn()
    batches = WriteBatcher(turn, Limits(batch_bytes_max=10), 1)
    reserved = ReservedMemory(turn, Timers(turn), batches)
    batches.add(PendingWrite(connection, [(b"SET", b"a", b"b")], received_at=0), bytes(10))
    assert reserved.try_reserve(5, 9)
    batches.add(PendingWrite(connection, [(b"RESTORE", b"a", b"0", b"")], received_at=0), b"x")

    batches.take_committed(batches.seal(1).batch_id)  # the dump did not fit into this batch
    batches.requeue(batches.seal(1))
    batch = batches.seal(2)
    turn.begin(1, 0)
    assert not reserved.try_reserve(5, 9)

    if is_rejected:
        batches.reject(batch, errors.DISK_FULL)
    else:
        batches.take_committed(batch.batch_id)
    turn.begin(2, 0)
    assert reserved.try_reserve(9, 9)


def test_reads_of_a_client_that_has_left_wait_for_nothing(connection):
    batches = WriteBatcher(Turn(), Limits(), 1)
    read = PendingRead(connection, [(b"GET", b"a")], received_at=0, is_local=False)
    write = PendingWrite(connection, [(b"SET", b"a", b"1")], received_at=0)
    connection.unbatched_reads.append(read)
    batches.add(write, b"x")
    read.drop()

    batches.reject_unsent(errors.TOO_MUCH_UNCOMMITTED)

    assert [] == batches.seal(1).pending_replies


def test_reads_before_a_refused_write_are_done_before_the_next_one(connection):
    batches = WriteBatcher(Turn(), Limits(), 1)
    reads = [
        PendingRead(connection, [(b"GET", key)], received_at=0, is_local=False)
        for key in (b"a", b"b")
    ]
    writes = [PendingWrite(connection, [(b"SET", b"a", b"1")], received_at=0) for _ in range(4)]
    first, refused, refused_too, last = writes
    for slot in (first, reads[0], refused, reads[1], refused_too):
        connection.add_pending(slot)
    batches.add(first, b"x")
    batches.seal(1)
    sent = []
    for read, write in zip(reads, (refused, refused_too), strict=True):
        connection.unbatched_reads.append(read)
        batches.add(write, b"x")
        sent.append(batches.seal(1))
    for batch in sent:
        batches.reject(batch, errors.TOO_MUCH_UNCOMMITTED)

    batches.add(last, b"x")

    assert [*reads, last] == batches.seal(1).pending_replies


def test_what_was_not_done_waits_again_in_its_old_order_unless_its_client_was_told(connection):
    batches = WriteBatcher(Turn(), Limits(), 1)
    writes = [PendingWrite(connection, [(b"SET", b"a", b"1")], received_at=0) for _ in range(5)]
    for write in writes[:3]:
        batches.add(write, b"x")
        batches.seal(1)
    for write in writes[3:]:
        batches.add(write, b"x")
    assert batches.take_committed(1) is not None
    writes[1].reject(errors.UNKNOWN)

    batches.on_term_applied(1)
    assert [writes[3], writes[4]] == batches.open_batch.pending_replies
    batches.on_term_applied(2)

    assert writes[2:] == batches.seal(2).pending_replies


def test_what_a_node_itself_asks_for_is_sent_again_however_late_but_no_write_of_a_client_that_left(
    connection,
):
    turn = Turn()
    batches = WriteBatcher(turn, Limits(), 1)
    given_back = PendingWrite(
        InternalRequester(), [(b"RPUSH", b"a", b"1")], received_at=FAR_FUTURE_US
    )
    written, written_later = (
        PendingWrite(connection, [(b"INCR", b"n")], received_at=s) for s in (0, 100)
    )
    for slot in (given_back, written, written_later):
        batches.add(slot, b"x")
    for slot in (written, written_later):
        slot.drop()
    sent = batches.seal(1)
    assert not batches.has_abandoned_write(sent)

    turn.begin(Limits().reply_within_us, 0)

    assert batches.has_abandoned_write(sent)
    batches.requeue(sent)
    assert [given_back, written_later] == batches.open_batch.pending_replies


def test_large_writes_that_meet_are_entries_of_their_own(world):
    machines = world.cluster(limits=Limits(batch_bytes_max=1_000))
    clients = [world.client(machines[0]) for _ in range(5)]
    data = encode_requests([(b"SET", b"a", b"x" * 900), (b"GET", b"a")])

    events = [BytesReceived(client.connection, data) for client in clients]
    for order in machines[0].server.handle_all(events, world.now_us, world.unix_ms):
        machines[0]._perform(order)
    world.run(1_000)

    assert 1_000 + 1_000 > max(map(len, commands(machines[2])))
    assert [[OK, b"x" * 900]] * 5 == [client.received() for client in clients]


def test_an_internal_write_can_go_ahead_of_queued_ones_and_reports_its_outcome():
    batches, outcomes = WriteBatcher(Turn(), Limits(), 1), []
    later = batches.submit([(b"DEL", b"a")], outcomes.append)
    patient = batches.submit([(b"DEL", b"b")], can_time_out=False)
    first = batches.submit([(b"DEL", b"c")], first=True)
    assert [first, later, patient] == batches.open_batch.pending_replies
    assert not batches.open_batch.may_grow

    batches.reject_unsent_if(lambda write: errors.NOT_PROPOSED if write.received_at < 1 else None)

    assert [errors.NOT_PROPOSED] == outcomes
    assert [patient] == batches.open_batch.pending_replies


def test_other_writes_stay_queued_while_an_urgent_one_is_sent():
    batches = WriteBatcher(Turn(), Limits(), 1)
    ordinary = batches.submit([(b"SET", b"a", b"1")])
    urgent = batches.submit([(b"DEL", b"b")], first=True)

    assert [urgent] == batches.seal_urgent(1).pending_replies
    assert [ordinary] == batches.seal(1).pending_replies
