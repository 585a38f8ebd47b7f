"""Nodes whose program replicates an object of its own."""

from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.resp import OK, PONG
from leto.server.log import errors
from leto.server.program import NotLeader, ObjectMachine, Refused, Unknown
from leto.server.settings import Limits
from leto.server.world import ClockTicked, DiskJobDone, DiskJobFailed, Port


class Ledger:
    """Remembers every command."""

    def __init__(self):
        self.lines = []

    def apply(self, command):
        self.lines.append(command)
        return b"%d" % len(self.lines)

    def snapshot(self):
        return b"\n".join(self.lines)

    def restore(self, content):
        self.lines = content.split(b"\n") if content else []


class Office:
    """A machine with a ledger, and what its program was told."""

    def __init__(self, world, number=1, join=None):
        port = f":{number}379"
        self.machine = world.machine(number, join=join, listen=port, peer_bind=port)
        self.ledger = Ledger()
        self.told = []
        self.readable = []

    def open(self):
        self.ledger = Ledger()
        self.machine.content = ObjectMachine(self.ledger)
        self.machine.start()
        return self

    def propose(self, *commands):
        """What they came to, as far as that is known by now."""
        for command in commands:
            self.machine.node.program.propose(command, self.told.append)
        return self.next_turn()

    def read(self, policy=ReadPolicy.INDEX):
        self.machine.node.program.read(policy, self.readable.append)
        self.next_turn()
        return self.readable

    def next_turn(self):
        self.machine.tell(ClockTicked())
        self.machine.world.settle()
        return self.told


def founded(world):
    office = Office(world).open()
    world.run_until(lambda: office.machine.node.program.is_ready)
    return office


def offices(world, count=3):
    first = founded(world)
    others = [Office(world, number, join=1).open() for number in range(2, count + 1)]
    world.run_until(lambda: all(office.machine.node.program.is_ready for office in others))
    world.run(500)
    return [first, *others]


def one(told, kind):
    (failure,) = told
    assert kind is type(failure)
    return str(failure)


def test_a_command_is_told_what_the_machine_returned(world):
    office = founded(world)

    told = office.propose(b"one", b"")

    assert [b"1", b"2"] == told
    assert [b"one", b""] == office.ledger.lines


def test_a_command_alone_takes_two_entries_with_the_comparison_of_its_result(world):
    office = founded(world)
    world.run(1_000)
    before = len(office.machine.applied)

    assert [b"1"] == office.propose(b"first")
    world.run(1_000)

    assert before + 2 == len(office.machine.applied)


def test_what_is_asked_while_the_node_boots_is_done_when_it_has_booted(world):
    office = Office(world)
    office.machine.holds_disk = True
    office.open()
    assert office.machine.node.program.leader_address is None
    assert not office.machine.node.program.is_ready

    assert [] == office.read(ReadPolicy.STALE)
    office.machine.release_disk()

    assert [True] == [isinstance(answer, Readable) for answer in office.readable]


def test_a_cluster_of_one_is_settled_when_it_leads(world):
    office = Office(world)
    office.machine.holds_disk = True
    office.open()
    while not office.machine.node.program.is_ready:
        if office.machine.jobs:
            office.machine.do_one_job()
        world.run(500)  # so that its wait for other members does not hide a disk job

    office.machine.release_disk()

    assert [b"1"] == office.propose(b"one")


def test_every_node_takes_commands_and_names_the_leader(world):
    nodes = offices(world)

    assert [b"1"] == nodes[1].propose(b"one")
    assert [b"2"] == nodes[2].propose(b"another")

    assert "127.0.0.1:1379" == nodes[1].machine.node.program.leader_address
    assert "127.0.0.1:1379" == nodes[0].machine.node.program.leader_address


def test_a_node_alone_knows_no_leader(world):
    nodes = offices(world, 2)
    nodes[0].machine.kill()
    world.run(2_000)

    told = nodes[1].propose(b"refused")
    world.run(4_000)

    assert "no leader is known, so this request has no effect" == one(told, NotLeader)
    assert nodes[1].machine.node.program.leader_address is None


def test_a_command_that_fits_no_frame_is_refused(world):
    office = founded(world)

    told = office.propose(bytes(Limits().write_bytes_max))

    assert "but the limit is" in one(told, Refused)


def test_only_what_no_log_has_taken_was_certainly_not_done(world):
    nodes = offices(world)
    leader = nodes[0]
    leader.machine.holds_disk = True
    for command in (b"first", b"second"):  # one write is under way at the most
        leader.propose(command)

    world.run(10_000)
    leader.machine.release_disk()
    world.run(1_000)

    assert [NotLeader, Unknown] == [type(told) for told in leader.told]
    assert [b"first"] == nodes[1].ledger.lines


def test_a_command_that_no_other_node_heard_of_is_done_by_the_next_leader(world):
    nodes = offices(world)
    leader = nodes[0]
    leader.machine.cut_off()
    leader.propose(b"first")
    world.run_until(lambda: nodes[1].machine.raft.leader != leader.machine.raft.leader)

    leader.machine.unreachable = False
    world.run_until(lambda: bool(leader.told))

    assert [b"1"] == leader.told


def test_a_command_is_told_its_result_though_the_disk_fails_in_the_same_turn(world):
    office = founded(world)
    office.machine.holds_disk = True
    office.propose(b"one")
    (write,) = office.machine.jobs
    events = [DiskJobDone(write.job), DiskJobFailed(write.job + 1, "input/output error")]

    office.machine.server.handle_all(events, world.now_us, world.unix_ms)

    assert [b"1"] == office.told


def test_commands_that_wait_when_the_node_stops_were_not_done(world):
    office = founded(world)
    office.machine.holds_disk = True
    for command in (b"first", b"second"):
        office.propose(command)

    office.machine.ask_to_stop()
    world.run(600)

    assert errors.STOPPING.message == one(office.told, Refused)


def test_leave_to_read_comes_on_any_node(world):
    nodes = offices(world)

    for office in nodes:
        office.read()
    world.run(200)

    assert [True] * 3 == [isinstance(office.readable[0], Readable) for office in nodes]


def test_a_machine_that_is_being_restored_is_not_read(world):
    office = founded(world)
    office.machine.node_at_work.storage.is_restoring = True

    assert "the state machine is being restored" == one(office.read(ReadPolicy.STALE), Refused)


def ask(office, request):
    office.told.clear()
    request(office.machine)
    office.next_turn()
    office.machine.world.run(1_000)
    return office.told


def test_leadership_is_handed_over_on_request(world):
    first, second, third = offices(world)

    def transfer(office, name):
        return ask(office, lambda m: m.node.program.transfer(name, office.told.append))

    assert [b""] == transfer(second, "id1")
    assert "no such member" in one(transfer(first, "z"), Refused)
    assert [b""] == transfer(second, "id3")
    assert [b""] == transfer(third, None)
    assert world.leader() is not third.machine


def test_a_lease_is_changed(world):
    office = founded(world)

    def change(lease_us):
        return ask(office, lambda m: m.node.program.change_lease(lease_us, office.told.append))

    assert [b""] == change(100_000)
    assert 100_000 == office.machine.raft.configuration.lease_us


def test_a_member_is_removed(world):
    first, second = offices(world, 2)

    def remove(office, name):
        return ask(office, lambda m: m.node.program.remove(name, office.told.append))

    assert "no such member" in one(remove(second, "z"), Refused)
    assert [b""] == remove(first, "id2")
    assert {"id1"} == first.machine.members.keys()
    assert second.machine.has_ended


def test_one_port_serves_nodes_and_clients_but_has_no_keys(world):
    office = founded(world)
    client = world.client(office.machine, Port.PEER)

    assert errors.NO_KEYSPACE == client.execute("SET a b")
    assert errors.NO_KEYSPACE == client.execute("GET a")
    client.send("HSET a b c", "BLPOP a 0", "WATCH a", "SELECT 1", "SET a b", "PING")
    assert [*[errors.NO_KEYSPACE] * 3, OK, errors.NO_KEYSPACE, PONG] == client.received()
    assert isinstance(client.execute("ROLE"), tuple)


def test_an_operator_may_upgrade_a_cluster_of_programs(world):
    first, second = offices(world, 2)
    before = len(first.ledger.lines)

    assert OK == world.client(first.machine, Port.PEER).execute("RAFT UPGRADE")
    first.propose(b"afterwards")
    world.run(1_000)

    assert before + 1 == len(first.ledger.lines) == len(second.ledger.lines)


def test_a_node_that_has_begun_a_second_cluster_allows_only_stale_reads(world):
    first, *_ = offices(world)
    assert [b"1"] == first.propose(b"acknowledged")
    first.machine.kill()
    first.machine.files.clear()

    first.open()  # without join=, as the first time
    world.run(3_000)

    assert one(first.read(ReadPolicy.INDEX), Refused).startswith("TWO CLUSTERS")
    assert isinstance(first.read(ReadPolicy.STALE)[-1], Readable)


def test_reads_that_are_asked_together_share_a_barrier_of_their_policy(world):
    leader, *_ = offices(world)
    leader.machine.cut_off()
    stale = []

    for _ in range(2):
        leader.machine.node.program.read(ReadPolicy.STALE, stale.append)
        leader.machine.node.program.read(ReadPolicy.INDEX, leader.readable.append)
    leader.next_turn()
    world.run(10_000)

    assert [Readable] * 2 == list(map(type, stale))
    assert stale[0] is stale[1]
    first, second = leader.readable
    assert [NotLeader] * 2 == [type(first), type(second)]
    assert first is not second  # each caller raises its own


def test_a_read_does_not_join_a_barrier_that_was_requested_before_it(world):
    leader, *followers = offices(world)
    leader.machine.node.program.read(ReadPolicy.INDEX, leader.readable.append)
    leader.machine.handle(ClockTicked())
    for _ in range(len(world.queue)):  # the followers acknowledge only this round of heartbeats
        machine, _, event = world.queue.popleft()
        machine.handle(event)
    for follower in followers:
        follower.machine.is_frozen = True

    leader.read()
    world.run(10_000)

    assert [Readable, NotLeader] == list(map(type, leader.readable))
