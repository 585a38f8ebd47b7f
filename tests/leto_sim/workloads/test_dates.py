"""Generated dates lie close together, so that a command with a start and an end can succeed."""

from datetime import date, datetime, timedelta
from itertools import combinations

import pytest

from leto.replicated import Machine, command
from leto_sim import MachineBroken, check_machine


def do_not_overlap(room):
    assert not any(a < d and c < b for (a, b), (c, d) in combinations(room.bookings, 2))


@pytest.mark.extended
@pytest.mark.parametrize("kind, longest", [(datetime, timedelta(hours=8)), (date, timedelta(2))])
def test_a_booking_that_overlaps_an_earlier_one_is_found(kind, longest):
    class Room(Machine, effects=True):
        bookings: list[tuple[kind, kind]]

        @command
        def book(self, start: kind, end: kind) -> None:
            if not timedelta(0) < end - start <= longest:
                raise ValueError("bad length")
            if any(start < until and since < end for since, until in self.bookings[-1:]):
                raise ValueError("taken")  # the mistake: only the last booking counts
            self.bookings.append((start, end))

    with pytest.raises(MachineBroken, match="do_not_overlap"):
        check_machine(Room, invariants=[do_not_overlap], seeds=[])
