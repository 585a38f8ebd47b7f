"""Whether the disk has room, by what was measured."""

import pytest

from leto.server.host.disk_space import DiskSpace
from leto.server.host.turn import Turn
from leto.server.world import LogLevel, LogLine


@pytest.mark.parametrize(
    "measured, has_room",
    [
        ([100], True),
        ([99], False),
        ([0, 124], False),  # at the edge it does not change its mind
        ([0, 125], True),
        ([0, 125, 100], True),
        ([0, 125, 99], False),
    ],
)
def test_room_is_judged_by_the_reserve(measured, has_room):
    room = DiskSpace(Turn(), reserve_bytes=100)

    for free_bytes in measured:
        room.update(free_bytes, snapshot_bytes=0)

    assert (has_room, measured[-1]) == (room.has_space, room.free_bytes)


def test_the_operator_is_told_of_each_change_once():
    turn = Turn()
    room = DiskSpace(turn, reserve_bytes=100)

    changes = [room.update(free_bytes, 0) for free_bytes in (500, 99, 50, 200, 300)]

    assert [False, True, False, True, False] == changes
    assert [
        LogLine(
            LogLevel.ERROR,
            "disk full: writes are refused",
            (("free_bytes", 99), ("needed_bytes", 100)),
        ),
        LogLine(
            LogLevel.INFO,
            "enough disk space is free again: writes are accepted",
            (("free_bytes", 200),),
        ),
    ] == turn.take_actions()


MIB = 1 << 20


@pytest.mark.parametrize(
    "free, needed, freed, wants",
    [
        (60, 10, 40, True),
        (60, 10, 0, False),  # nothing would go
        (5, 10, 40, False),  # there is no room for one
        (500, 10, 40, False),  # writes are taken
    ],
)
def test_a_full_disk_wants_a_snapshot_as_soon_as_that_frees_room(free, needed, freed, wants):
    turn = Turn()
    turn.begin(10_000_000, 0)
    room = DiskSpace(turn, reserve_bytes=64 * MIB)
    room.update(free * MIB, needed * MIB)

    assert wants is room.wants_snapshot(freed * MIB)
    assert not room.wants_snapshot(freed * MIB)  # not at once again
