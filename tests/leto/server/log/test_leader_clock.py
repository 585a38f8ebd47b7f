"""The log's time, as a node that follows knows it."""

from leto.server.log.leader_clock import LeaderClockEstimate

SECOND_US = 1_000_000


def test_it_goes_on_between_two_words_of_the_leader_and_is_never_ahead():
    heard = LeaderClockEstimate()
    heard.update(1, 5 * SECOND_US, now=100)

    assert [5 * SECOND_US, 5_999_000] == [heard.stamp_us(100), heard.stamp_us(100 + SECOND_US)]


def test_a_message_that_was_slow_changes_nothing():
    heard = LeaderClockEstimate()
    heard.update(1, 5 * SECOND_US, now=0)

    heard.update(1, 5 * SECOND_US + 100, now=50_000)
    assert 5_000_000 + 49_950 == heard.stamp_us(50_000)
    heard.update(1, 5 * SECOND_US + 49_999, now=50_000)

    assert 5_049_999 == heard.stamp_us(50_000)


def test_the_next_leader_decides_though_its_clock_is_behind():
    heard = LeaderClockEstimate()
    heard.update(1, 5 * SECOND_US, now=0)

    heard.update(2, 4 * SECOND_US, now=10)
    heard.update(1, 6 * SECOND_US, now=10)

    assert (2, 4 * SECOND_US) == (heard.term, heard.stamp_us(10))
