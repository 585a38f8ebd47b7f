"""With default settings, `ClusterStateMachine` finds ten mistakes of callers, and passes repairs.

Each mistake needs a fault, a late call or the passing of time.
"""

import pytest
from hypothesis import Phase, assume, seed, settings, stateful
from hypothesis import strategies as st

from leto_adapters.replicated import GivenUp, Machine, command
from leto_sim import ClusterStateMachine, MachineBroken, SimulationFailed

# ruff: noqa: FBT001, FBT003 - defaults of `result_or`, and the switch of a repair

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(1_200)]

WORKERS = st.sampled_from(["ann", "bob"])


class Caller(ClusterStateMachine):
    commands = None
    is_repaired = False

    def try_query(self, function, default=None):
        return self.cluster.attempt(self.cluster.query, self.machine, function).result_or(default)


class Lease(Machine):
    owner: str = ""
    until_ms: int = 0
    last_token: int = 0

    @command
    def take(self, owner: str) -> int | None:
        if self.now_ms < self.until_ms:
            return None
        self.owner, self.until_ms = owner, self.now_ms + 2_000
        self.last_token += 1
        return self.last_token


class StaleLeaseHolder(Caller):
    machine = Lease

    def __init__(self):
        super().__init__()
        self.stored = self.writes = self.newest_token = 0
        self.working = {}

    @stateful.rule(worker=WORKERS, pause_s=st.integers(0, 3))
    def read(self, worker, pause_s):
        if token := self.cluster.client().take(worker).result_or(None):
            self.newest_token = token
            self.working[worker] = token, self.stored
            self.cluster.run_for(pause_s * 1_000_000)

    @stateful.rule(worker=WORKERS)
    def write(self, worker):
        if worker in self.working:
            token, number = self.working.pop(worker)
            if token == self.newest_token or not self.is_repaired:
                self.stored = number + 1
                self.writes += 1
        assert self.stored == self.writes


class Outbox(Machine):
    unsent: set[int]
    last_id: int = 0

    @command
    def add(self) -> None:
        self.last_id += 1
        self.unsent.add(self.last_id)

    @command
    def mark_sent(self, message_id: int) -> None:
        self.unsent.discard(message_id)


class RepeatingRelay(Caller):
    machine = Outbox

    def __init__(self):
        super().__init__()
        self.received = []

    @stateful.rule()
    def order(self):
        self.cluster.client().add()

    @stateful.rule()
    def relay(self):
        for message_id in self.try_query(lambda box: sorted(box.unsent), []):
            if message_id not in self.received or not self.is_repaired:
                self.received.append(message_id)
            self.cluster.client().mark_sent(message_id)
        assert len(self.received) == len(set(self.received))


class Seats(Machine):
    holds: dict[int, int]
    sold: list[int]
    last_id: int = 0

    @command
    def hold(self, seat: int) -> int:
        self.last_id += 1
        self.holds[self.last_id] = seat
        return self.last_id

    @command
    def confirm(self, hold_id: int) -> bool:
        if hold_id not in self.holds:
            return False
        self.sold.append(self.holds.pop(hold_id))
        return True


class RetryWithoutKey(Caller):
    machine = Seats

    def __init__(self):
        super().__init__()
        self.seat, self.refunded = 0, set()

    @stateful.rule()
    def buy(self):
        self.seat += 1
        client = self.cluster.client()
        if hold_id := client.hold(self.seat).result_or(None):
            for _ in range(3):
                attempt = client.confirm.once(self.seat if self.is_repaired else None, hold_id)
                if attempt.is_answered:
                    if not attempt.result():
                        self.refunded.add(self.seat)
                    break

    @stateful.invariant()
    def no_sold_seat_is_refunded(self):
        for node in self.cluster.running:
            assert self.refunded.isdisjoint(node.machine.sold)


class Payments(Machine):
    paid: list[int]

    @command
    def pay(self, order: int) -> None:
        self.paid.append(order)


class QueryAsProof(Caller):
    """After an unknown outcome, it waits a moment, looks, and cancels an order that is not paid."""

    machine = Payments

    def __init__(self):
        super().__init__()
        self.order, self.cancelled = 0, set()

    @stateful.rule()
    def checkout(self):
        self.order += 1
        order, pay = self.order, self.cluster.client().pay
        if pay.once(order, order).is_unknown:
            if self.is_repaired:
                try:
                    pay.outcome(order)
                except GivenUp:
                    self.cancelled.add(order)
            else:
                self.cluster.run_for(100_000)
                if self.try_query(lambda payments: order in payments.paid) is False:
                    self.cancelled.add(order)

    @stateful.invariant()
    def no_cancelled_order_is_paid(self):
        for node in self.cluster.running:
            assert self.cancelled.isdisjoint(node.machine.paid)


class Mutex(Machine):
    owner: str = ""
    token: int = 0

    @command
    def acquire(self, owner: str) -> int | None:
        if self.owner not in ("", owner):
            return None
        self.owner = owner
        self.token += 1
        return self.token

    @command
    def release(self, owner: str, token: int | None) -> None:
        if self.owner == owner and token in (None, self.token):
            self.owner = ""


class ReleaseWithoutToken(Caller):
    """A release names only its owner, so a late one ends that owner's next turn."""

    machine = Mutex

    def __init__(self):
        super().__init__()
        self.inside = {}

    @stateful.rule(worker=WORKERS)
    def enter(self, worker):
        if worker in self.inside:
            return
        if token := self.cluster.client().acquire(worker).result_or(None):
            self.inside[worker] = token
        assert len(self.inside) <= 1

    @stateful.rule(worker=WORKERS)
    def leave(self, worker):
        if token := self.inside.pop(worker, None):
            self.cluster.client().release(worker, token if self.is_repaired else None)


class Cursor(Machine):
    position: int = 0

    @command
    def save(self, position: int, only_forwards: bool) -> None:
        if position > self.position or not only_forwards:
            self.position = position


class CursorThatGoesBack(Caller):
    """A consumer saves its position, and a late save moves it back."""

    machine = Cursor
    position = saved = 0

    @stateful.rule()
    def consume(self):
        self.position += 1
        if self.cluster.client().save(self.position, self.is_repaired).is_answered:
            self.saved = self.position

    @stateful.rule()
    def take_over(self):
        assert self.try_query(lambda each: each.position, self.saved) >= self.saved


class Stock(Machine):
    state: dict[int, str]

    @command
    def move(self, order: int, old: str, new: str) -> bool:
        if self.state.get(order, "") != old:
            return False
        self.state[order] = new
        return True


class HastyRefund(Caller):
    """Four rules. It refunds if the answer to `ship` is missing."""

    machine = Stock

    def __init__(self):
        super().__init__()
        self.last, self.reserved, self.charged, self.failed, self.refunded = 0, [], [], [], set()

    @stateful.rule()
    def reserve(self):
        self.last += 1
        if self.cluster.client().move(self.last, "", "reserved").result_or(False):
            self.reserved.append(self.last)

    @stateful.precondition(lambda self: self.reserved)
    @stateful.rule()
    def charge(self):
        self.charged.append(self.reserved.pop(0))

    @stateful.precondition(lambda self: self.charged)
    @stateful.rule()
    def ship(self):
        order = self.charged.pop(0)
        if not self.cluster.client().move(order, "reserved", "shipped").result_or(False):
            self.failed.append(order)

    @stateful.precondition(lambda self: self.failed)
    @stateful.rule()
    def refund(self):
        order = self.failed.pop(0)
        is_cancelled = self.cluster.client().move(order, "reserved", "cancelled").result_or(False)
        if is_cancelled or not self.is_repaired:
            self.refunded.add(order)
        assert not self.refunded & self.try_query(
            lambda stock: {key for key, state in stock.state.items() if state == "shipped"}, set()
        )


class Bank(Machine):
    received: dict[int, int]

    @command
    def transfer(self, source: int, target: int) -> None:
        self.received[target] = self.received.get(target, 0) + 1


class RetryWithAssumption(Caller):
    """A retry without a key, in a rule that calls `assume`."""

    machine = Bank
    count = 0

    @stateful.rule(source=st.integers(0, 19), to=st.integers(0, 19))
    def transfer(self, source, to):
        assume(source != to)
        self.count += 1
        for _ in range(2):
            key = self.count if self.is_repaired else None
            if self.cluster.client().transfer.once(key, source, to).is_answered:
                break
        assert self.try_query(lambda bank: sum(bank.received.values()), 0) <= self.count


class StaleRead(Caller):
    """It reads its own write at a follower's copy, a moment later."""

    machine = Cursor
    position = 0

    @stateful.rule(node=st.integers(0, 2))
    def write_and_read(self, node):
        self.position += 1
        if self.cluster.client().save(self.position, True).is_answered:
            self.cluster.run_for(200_000)
            if self.is_repaired:
                assert self.try_query(lambda each: each.position, self.position) == self.position
            elif running := self.cluster.running:
                assert running[node % len(running)].machine.position == self.position


class Jobs(Machine):
    queued: list[int]
    claimed: dict[int, int]
    last_id: int = 0

    @command
    def push(self) -> None:
        self.last_id += 1
        self.queued.append(self.last_id)

    @command
    def claim(self) -> int | None:
        if not self.queued:
            return None
        self.claimed[job := self.queued.pop(0)] = self.now_ms + 1_000
        return job

    @command
    def requeue(self) -> None:
        for job in [job for job, until_ms in self.claimed.items() if until_ms <= self.now_ms]:
            del self.claimed[job]
            self.queued.append(job)

    @command
    def finish(self, job: int) -> None:
        self.claimed.pop(job, None)


class RepeatedJob(Caller):
    """Three rules and a deadline: a job runs twice if its `finish` is lost or late."""

    machine = Jobs

    def __init__(self):
        super().__init__()
        self.done = []

    @stateful.rule()
    def push(self):
        self.cluster.client().push()

    @stateful.rule()
    def work(self):
        if job := self.cluster.client().claim().result_or(None):
            if job not in self.done or not self.is_repaired:
                self.done.append(job)
            self.cluster.client().finish(job)
        assert len(self.done) == len(set(self.done))

    @stateful.rule()
    def reap(self):
        self.cluster.client().requeue()


CALLERS = pytest.mark.parametrize("caller", Caller.__subclasses__())


def search(caller, number, *, is_repaired):
    test = type(caller.__name__, (caller,), {"is_repaired": is_repaired})
    # The project's own profile has fewer examples than a user gets. Shrinking only costs time.
    chosen = settings(
        test.TestCase.settings, max_examples=100, database=None, phases=[Phase.generate]
    )
    stateful.run_state_machine_as_test(seed(number)(test), settings=chosen)


@CALLERS
@pytest.mark.parametrize("number", range(5))
def test_each_seed_finds_the_mistake(caller, number):
    with pytest.raises(AssertionError) as failure:
        search(caller, number, is_repaired=False)

    assert not isinstance(failure.value, MachineBroken | SimulationFailed)
    assert __file__ == str(failure.traceback[-1].path)


@CALLERS
def test_the_repair_passes(caller):
    search(caller, 0, is_repaired=True)
