"""The recording of operations, and the check of their linearizability."""

import asyncio
import queue
import time

import pytest

from leto_sim.hosts import HostWorld, NotLinearizable
from leto_sim.lincheck import IMPOSSIBLE, Model


class Counter:
    total = 0

    def add(self, amount):
        self.total += amount
        return self.total


class CounterModel(Model):
    def initial(self):
        return 0

    def step(self, state, operation):
        total = state + operation.command.arguments[0]
        return total if operation.returned is None or operation.result == total else IMPOSSIBLE


def add(w, amount, reply, key=None):
    def call(_amount):
        time.sleep(1)
        if isinstance(reply, type):
            raise reply
        return reply

    return w.record(
        call, amount, name="add", key=key, unknown=OSError, rejected=ConnectionRefusedError
    )


def check(model, *operations):
    w = HostWorld(1)
    w.simulate(lambda w: ([add(w, *operation) for operation in operations], w.check_history(model)))
    return list(w.totals().notices())


@pytest.mark.extended
@pytest.mark.parametrize("model", [Counter, CounterModel])
def test_only_an_operation_without_an_answer_may_or_may_not_take_effect(model):
    assert [] == check(model, (1, TimeoutError), (2, 2), (4, 7), (1, 1, "another key"))

    with pytest.raises(NotLinearizable, match=r"lets add\(2\) return 3"):
        check(model, (1, ConnectionRefusedError), (2, 3))


def test_many_operations_without_an_answer_get_a_verdict():
    outage = [(1 << n, TimeoutError) for n in range(30)]

    assert [] == check(CounterModel, *outage, (0, 0), (0, 1 << 7))


@pytest.mark.extended
def test_a_history_without_any_answer_causes_a_notice():
    assert "nothing to check" in check(Counter, (1, TimeoutError))[0]


def test_a_history_that_is_never_checked_causes_a_notice():
    w = HostWorld(1)

    w.simulate(lambda w: add(w, 1, 1))

    assert "never calls check_history" in next(w.totals().notices())


def test_overlapping_operations_may_take_effect_in_any_order():
    async def add(amount):
        await asyncio.sleep(amount)
        return {1: 3, 2: 2}[amount]

    async def test(w):
        results = await asyncio.gather(w.record(add, 1), w.record(add, 2))
        w.check_history(Counter)
        return results

    assert [3, 2] == HostWorld(1).run(test)


def test_a_violation_is_drawn_beside_the_faults():
    def test(w):
        add(w, 1, 1)
        w.hosts[0].cut_power()
        time.sleep(1)
        add(w, 2, 2)
        w.check_history(Counter)

    with pytest.raises(NotLinearizable) as caught:
        HostWorld(1).run(test)

    assert ["1  c1  add 1 -> 1  |--|", "*  n1 loses power", "-  c1  add 2 -> 2        |--|"] == [
        line[13:] for line in str(caught.value).splitlines()[2:5]
    ]


@pytest.mark.parametrize("unknown", [TimeoutError, [TimeoutError], OSError])
def test_an_error_is_a_rejection_only_if_that_class_is_more_specific(unknown):
    def time_out(_amount):
        raise TimeoutError

    def test(w):
        w.record(time_out, 1, name="add", unknown=unknown, rejected=OSError)
        total = add(w, 2, 3)
        w.check_history(Counter)
        return total

    assert 3 == HostWorld(1).run(test)


def test_a_result_that_cannot_be_copied_does_not_count_as_no_answer():
    with pytest.raises(TypeError, match="cannot copy the result of keys"):
        HostWorld(1).run(lambda w: w.record({}.keys, unknown=Exception))


class SharedCounter:
    amounts = []  # noqa: RUF012

    def add(self, amount):
        self.amounts.append(amount)
        return sum(self.amounts)


class AsyncCounter:
    async def add(self, amount):
        return amount


@pytest.mark.parametrize(
    "model, message",
    [
        (SharedCounter, "changes SharedCounter.amounts"),
        (AsyncCounter, "must not be async"),
        (queue.Queue, "Queue cannot be copied"),
    ],
)
def test_a_mistake_in_the_model_is_not_blamed_on_the_service(model, message):
    with pytest.raises(TypeError, match=message):
        check(model, (1, 1), (1, 1, "another key"))
