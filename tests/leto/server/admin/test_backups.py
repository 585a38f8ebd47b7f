"""RAFT BACKUP: all data of a node, while it serves."""

from types import SimpleNamespace

import attrs
import pytest

from leto.kv import KeyValueMachine
from leto.resp import OK, ErrorReply, encode_request
from leto.server.admin.backups import IDLE_TIMEOUT_US, describe_backup
from leto.server.log.latency_histogram import LatencyHistogram
from leto.server.world import ClockTicked
from leto_adapters.http.metrics import render_metrics


def fetch(client):
    pieces = []
    while (piece := client.execute("RAFT BACKUP NEXT")) is not None:
        assert isinstance(piece, bytes), piece
        pieces.append(piece)
    return pieces


def keys_in(pieces):
    machine = KeyValueMachine()
    machine.begin_restore()
    for piece in pieces:
        machine.restore_chunk(piece)
    machine.finish_restore()
    return {key: machine.read((b"GET", key), 0) for key in machine.read((b"KEYS", b"*"), 0)}


def test_a_follower_gives_what_was_acknowledged_before_and_nothing_later(world):
    leader, follower, _ = world.cluster()
    writer, client = world.client(leader), world.client(follower)
    for number in range(3):
        writer.execute(f"SET key{number} {'x' * 100_000}")

    told = client.execute("RAFT BACKUP BEGIN")
    writer.execute("SET key0 later")
    pieces = fetch(client)

    assert follower.raft.last_applied - 1 == dict(zip(told[::2], told[1::2], strict=True))[b"index"]
    assert len(pieces) > 1
    assert {b"key%d" % number: b"x" * 100_000 for number in range(3)} == keys_in(pieces)


def test_a_backup_in_the_turn_that_ends_a_restore_has_the_index_of_that_snapshot(world):
    raft = attrs.evolve(world.quick, trailing_entries=0, trailing_bytes=0)
    leader, behind, _ = world.cluster(raft=raft)
    behind.loses_all = True
    for command in ("SET a b", "SNAPSHOT") * 3:
        world.client(leader).execute(command)
    status, storage = behind.node.status, behind.consensus.storage
    described, on_restored = [], storage._on_restored

    def describe_too(last_included):
        on_restored(last_included)
        described.append(describe_backup(status, status.member, 0))

    storage._on_restored = describe_too
    behind.loses_all = False
    world.run_until(lambda: described)

    assert (leader.raft.last_applied, 1) == (described[0]["index"], described[0]["term"])


def test_without_a_leader_it_takes_what_it_has_if_that_is_said(world):
    leader, *others = world.cluster()
    world.client(leader).execute("SET a b")
    for other in others:
        other.kill()
    world.run(1_000)
    client = world.client(leader)

    refused = client.execute("RAFT BACKUP BEGIN")
    client.execute("RAFT BACKUP BEGIN LOCAL")

    assert isinstance(refused, ErrorReply)
    assert refused.message.startswith("CLUSTERDOWN no leader has confirmed")
    assert {b"a": b"b"} == keys_in(fetch(client))


def test_pieces_come_one_at_a_time_and_are_not_kept_for_ever(world, connection):
    client = world.client(world.machines[0])
    client.execute("RAFT BACKUP BEGIN")
    client.send("RAFT BACKUP NEXT", "RAFT BACKUP NEXT")
    world.run(100)
    piece, end = client.received()
    client.execute("RAFT BACKUP BEGIN")
    world.run(2 * IDLE_TIMEOUT_US // 1000)

    gone = client.execute("RAFT BACKUP NEXT")

    assert isinstance(piece, bytes)
    assert None is end
    assert isinstance(gone, ErrorReply)
    assert gone.message.startswith("ERR no backup is in progress")


def test_a_write_that_takes_several_turns_is_in_it_as_a_whole(world, connection):
    (machine,) = world.machines
    writer, client = world.client(machine), world.client(machine)
    pairs = [b"%d" % number for number in range(20_000)]
    writer.end.other.receive(encode_request([b"MSET", *pairs]))
    while not machine.node.status.applier.is_mid_entry:
        machine.handle(world.queue.popleft()[-1] if world.queue else ClockTicked())

    client.send("RAFT BACKUP BEGIN LOCAL")
    world.run(100)

    assert len(client.received()) == 1
    assert len(pairs) // 2 == len(keys_in(fetch(client)))


def raw_client(world, machine):
    """Return a client, and the bytes that it receives."""
    client, received = world.client(machine), bytearray()
    client.parser = SimpleNamespace(feed=received.extend)
    return client, received


@pytest.mark.parametrize("command,reply", [("QUIT", b"+OK\r\n"), ("PING", b"+PONG\r\n")])
def test_a_command_after_sync_is_answered_after_the_whole_dump(world, connection, command, reply):
    (machine,) = world.machines
    for number in range(3):
        world.client(machine).execute(f"SET key{number} {'x' * 100_000}")
    client, received = raw_client(world, machine)

    client.send("SYNC", command)
    world.run(1_000)

    header, _, rest = bytes(received).partition(b"\r\n")
    assert rest.startswith(b"REDIS")
    assert rest.endswith(header.removeprefix(b"$EOF:") + reply)
    assert (command == "QUIT") == client.is_closed


def test_commands_after_a_failed_sync_are_answered(world):
    leader, *followers = world.cluster()
    client = world.client(leader)
    for follower in followers:
        follower.is_frozen = True

    client.send("SYNC", "PING")
    world.run(20_000)

    failure, pong = client.received()
    assert isinstance(failure, ErrorReply)
    assert "PONG" == pong.text


def test_the_metric_of_the_last_backup_counts_only_a_backup_that_was_stored(world):
    machine = world.founded()
    client, status = world.client(machine), machine.server.status
    no_backup = b"\nleto_last_backup_timestamp_seconds 0.0\n"
    client.execute("RAFT BACKUP BEGIN")
    fetch(client)
    assert no_backup in render_metrics(status, LatencyHistogram())

    assert OK == client.execute("RAFT BACKUP DONE")

    assert no_backup not in render_metrics(status, LatencyHistogram())
