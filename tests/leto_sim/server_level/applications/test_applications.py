"""What clients that do as applications do complain of, and what they send."""

from math import inf
from random import Random

import pytest

from leto.kv import COMMANDS, KeyValueMachine, command_for
from leto.resp import OK, ErrorReply
from leto_sim.server_level.applications.blocking_workers import WorkerRound
from leto_sim.server_level.applications.consumers import DeliveryChecker
from leto_sim.server_level.applications.list_append import ListAppendClient, ListAppendHistory
from leto_sim.walks.kv.grammar import RequestGenerator, load_syntaxes
from leto_sim.world.result import PropertyViolated

NOW_MS = 1_700_000_000_000


def test_each_command_of_the_table_is_sent_and_does_something():
    words, machine = RequestGenerator(Random(1), lambda: NOW_MS, (b"",)), KeyValueMachine()
    done = {form.name for form in load_syntaxes() if form.is_always_rejected}
    for _ in range(30):
        for form in [form for form in load_syntaxes() if not form.disturbs_others]:
            request = words.draw_request(form)
            command = command_for(request)
            if isinstance(command, ErrorReply):
                continue  # arguments that make no sense
            reply = machine.apply(request, NOW_MS) if command.runs_in_machine else OK
            if not isinstance(reply, ErrorReply):
                done.add(form.name)
            if form.name == "dump" and reply is not None:
                words.values_from_replies["dump"] = reply

    assert {command.name for command in COMMANDS} - done <= {
        "swapdb",
        "flushall",
        "flushdb",
        "holdexpiry",
    }


@pytest.fixture
def timed():
    """A checker of deliveries, and how to let time pass by the log's clock and by the world's."""
    now = [NOW_MS, 0]
    deliveries = DeliveryChecker([lambda: now[0], lambda: now[1]])
    return deliveries, lambda log_ms, world_ms: now.__setitem__(
        slice(2), (NOW_MS + log_ms, world_ms)
    )


ENTRIES = (b"1700000000000-0",)


@pytest.mark.parametrize(
    "log_ms, world_ms, is_right",
    [(100, 100, False), (300, 300, True), (-1_000, 300, True), (86_400_000, 10, True)],
)
def test_an_entry_goes_to_another_worker_once_it_was_idle(timed, log_ms, world_ms, is_right):
    deliveries, pass_time = timed
    deliveries.begin_request(inf)(ENTRIES)
    pass_time(log_ms, world_ms)

    given = deliveries.begin_request(200)

    if is_right:
        given(ENTRIES)
    else:
        with pytest.raises(PropertyViolated, match="100 ms after"):
            given(ENTRIES)


def test_the_reply_to_a_read_may_arrive_after_the_reply_to_a_later_claim(timed):
    deliveries, pass_time = timed
    read = deliveries.begin_request(inf)
    pass_time(300, 300)
    deliveries.begin_request(200)(ENTRIES)

    read(ENTRIES)

    pass_time(600, 600)
    with pytest.raises(PropertyViolated, match="given away"):
        deliveries.begin_request(inf)(ENTRIES)


def test_an_acknowledgement_may_be_lost_with_a_quorum():
    has_forced = []
    deliveries = DeliveryChecker([int], lambda: bool(has_forced))
    deliveries.begin_request(inf)(ENTRIES)
    deliveries.on_ack_reply(ENTRIES[0], 1)
    with pytest.raises(PropertyViolated, match="after it was acknowledged"):
        deliveries.begin_request(0)(ENTRIES)

    has_forced.append(True)

    deliveries.begin_request(0)(ENTRIES)


def test_an_entry_that_was_acknowledged_is_given_to_nobody(timed):
    deliveries, pass_time = timed
    deliveries.begin_request(inf)(ENTRIES)
    pass_time(300, 300)
    under_way = deliveries.begin_request(200)
    deliveries.on_ack_reply(ENTRIES[0], 1)
    under_way(ENTRIES)  # it may have come first

    with pytest.raises(PropertyViolated, match="acknowledged"):
        deliveries.begin_request(200)(ENTRIES)


class Machine:
    """A node whose clients are answered at once, unless they wait."""

    names = ("id1",)

    def __init__(self, *, has_listeners=False):
        self.machine = KeyValueMachine()
        self.has_listeners = has_listeners
        self.later = []
        self.scheduler = self

    def execute(self, request):
        return self.machine.apply(request, NOW_MS)

    def command(self, words, _name, on_reply):
        if not words[0].startswith(b"B"):
            on_reply(self.execute(words))
        return lambda: None

    def has_pending(self, _name, _request):
        return True

    def start_client(self, _name, _node, asking):
        if self.has_listeners:
            asking.connected("")
            for question in asking():
                question.on_reply(OK)

    def run_briefly(self):
        pass

    def after(self, _after_us, act):
        self.later.append(act)


def test_a_worker_does_not_wait_beside_a_job():
    world = Machine()
    shift = WorkerRound(world, 0, Random(1), world.names)
    shift.schedule_jobs()
    for act in world.later:
        act()

    with pytest.raises(PropertyViolated, match="still waits"):
        shift.check(lambda _: False)


def test_a_worker_whose_connection_is_lost_waits_for_nothing():
    world = Machine()
    world.has_pending = lambda _name, _request: False
    shift = WorkerRound(world, 0, Random(1), world.names)
    shift.schedule_jobs()
    for act in world.later:
        act()

    shift.check(lambda _: False)

    assert world.machine.key_count > 1


def test_who_listens_is_told_what_is_published():
    world = Machine(has_listeners=True)
    shift = WorkerRound(world, 0, Random(1), world.names)
    shift.schedule_jobs()
    for act in world.later:
        act()

    with pytest.raises(PropertyViolated, match="is published, and heard 0 times"):
        shift.check(lambda _: False)


def test_what_clients_of_lists_see_in_a_machine_has_an_order():
    lists, machine = ListAppendHistory(), KeyValueMachine()
    clients = [ListAppendClient(lists, f"l{number}", Random(number)) for number in range(3)]
    for _ in range(100):
        for client in clients:
            queue = None
            for question in client():
                match question.arguments:
                    case (b"MULTI",):
                        queue, reply = [], OK
                    case (b"EXEC",):
                        reply, queue = tuple(machine.apply(one, 1) for one in queue), None
                    case (b"WATCH", *_):
                        reply = OK
                    case request if queue is not None:
                        reply = queue.append(request)
                    case request:
                        reply = machine.apply(request, 1)
                question.on_reply(reply)

    lists.check()
