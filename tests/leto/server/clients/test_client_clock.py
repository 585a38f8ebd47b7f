import pytest

from leto.server.clients.client_clock import ClientClock


def clock_with_readings(*readings_us):
    return ClientClock(iter(readings_us).__next__)


@pytest.mark.parametrize(
    "readings_us, times_us",
    [
        pytest.param([7_250, 7_250, 7_900], [7_250, 7_251, 7_900], id="one turn"),
        pytest.param([7_250, 5_000], [7_250, 7_251], id="a new leader lags"),
        pytest.param([900_000, 300_000, 300_000], [900_000, 300_000, 300_001], id="a correction"),
    ],
)
def test_time_increases_unless_it_is_corrected(readings_us, times_us):
    clock = clock_with_readings(*readings_us)

    assert times_us == [clock.take_time_us() for _ in readings_us]


def test_the_scripts_of_a_slow_entry_stay_in_its_millisecond():
    clock = clock_with_readings(7_250, 900_000)

    assert [7_250, 7_251] == [clock.take_script_time_us(7), clock.take_script_time_us(7)]


def test_a_slow_entry_is_not_mistaken_for_a_correction():
    clock = clock_with_readings(900_000, 900_000)

    assert [900_000, 900_001] == [clock.take_time_us(), clock.take_script_time_us(7)]
