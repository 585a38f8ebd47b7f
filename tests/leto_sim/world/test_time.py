"""Time never goes back, and clocks, slow processes and broken code keep to it."""

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import Clock, Processor, Scheduler, detect_stalled_time, format_duration

clocks = st.builds(Clock, st.integers(0, 10**12), st.integers(400_000, 1_600_000))


def run(scheduler):
    while scheduler.step():
        pass


def test_what_is_due_at_the_same_time_happens_in_the_order_of_scheduling():
    scheduler, happened = Scheduler(), []
    scheduler.at(20, lambda: scheduler.at(5, happened.append, "too late is now"))
    for name, time in (("b", 20), ("c", 20), ("a", 10)):
        scheduler.at(time, happened.append, name)

    run(scheduler)

    assert ["a", "b", "c", "too late is now"] == happened
    assert (20, []) == (scheduler.now, scheduler.queue)


@given(clocks, st.integers(0, 10**12), st.integers(0, 10**6), st.integers(0, 2_000_000))
def test_a_clock_never_goes_back_not_even_when_its_rate_changes(clock, time_us, later_us, rate):
    before = clock.reading_at(time_us)
    clock.set_rate(rate, time_us)

    assert before <= clock.reading_at(time_us) <= clock.reading_at(time_us + later_us)


@given(clocks, st.integers(0, 10**12))
def test_a_clock_knows_the_first_moment_at_which_it_shows_a_time(clock, elapsed_us):
    shown = clock.offset_us + elapsed_us

    when = clock.virtual_time_of(shown)

    assert clock.reading_at(when - 1) < shown <= clock.reading_at(when)


def test_a_process_that_has_worked_lets_other_events_wait():
    scheduler, handled = Scheduler(), []

    def handle(event):
        handled.append((event, scheduler.now))
        processor.occupy_for(10)

    processor = Processor(scheduler, handle)
    processor.occupy_for(5)
    for event in "ab":
        processor.defer(event)
    run(scheduler)

    assert [("a", 5), ("b", 15)] == handled


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_slow_process_handles_one_event_after_the_other(is_paused):
    scheduler, handled = Scheduler(), []
    processor = Processor(scheduler, lambda event: handled.append((event, scheduler.now)))
    processor.slow_down(10)
    if is_paused:
        processor.pause()
    for event in "ab":
        processor.defer(event)
    if is_paused:
        run(scheduler)
        assert [] == handled
        processor.resume()

    run(scheduler)

    assert [("a", 10), ("b", 20)] == handled


def test_an_event_without_end_is_a_violation_that_the_code_under_test_cannot_catch(monkeypatch):
    monkeypatch.setattr("leto_sim.time_limit.SECONDS_MAX", 0.1)

    def catch_all():
        with detect_stalled_time(Scheduler()):
            try:
                for _ in count():
                    pass
            except Exception as caught:  # noqa: BLE001 - that is what it is about
                pytest.fail(f"{caught!r} was caught")

    with pytest.raises(PropertyViolated, match="the event at 0 µs does not return"):
        catch_all()


def test_durations_are_exact():
    durations = [0, 7, -1_500, 20_000, 1_000_001]

    assert ["0 µs", "7 µs", "-1.5 ms", "20 ms", "1.000001 s"] == [*map(format_duration, durations)]
