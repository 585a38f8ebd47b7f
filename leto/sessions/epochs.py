"""Epochs, which keep the history that a recovery has discarded apart from the present.

A restore, a repair or a forced recovery can discard log entries, and with them the record of which
session ids and fencing tokens were handed out. Clients may still hold those. So each recovery ends
all sessions, and continues their numbers from an *epoch* that it takes from the clock. The epoch
lies above all numbers that the discarded history can have used, provided that the clock is right,
and that on average fewer than `SESSIONS_PER_SECOND` sessions were opened since the last recovery.

A session's *number* is the low `NUMBER_BITS` of its id. The bits above identify its shard.

Invariants:
    1. A new epoch is above every number that the recovered data knows, whatever the clock says.
    2. Session ids and fencing tokens stay below 2**53, so they are exact in JavaScript and Lua.
"""

from typing import Final

NUMBER_BITS: Final = 39
SESSIONS_PER_SECOND: Final = 512
EPOCH_STEP_MIN: Final = 64
"""The least distance between two epochs of one history."""

_NUMBER_MASK: Final = (1 << NUMBER_BITS) - 1
_TOKEN_BITS: Final = 53 - NUMBER_BITS
_ORIGIN_MS: Final = 1_672_531_200_000  # the start of 2023; the numbers last until 2056
_EPOCH_MIN: Final = 1 << 32  # above the numbers of a cluster that was never recovered
_EPOCH_MAX: Final = (1 << NUMBER_BITS) - (1 << 33)
_SLOW_CLOCK_STEP: Final = 1 << 24


def session_number(session_id: int) -> int:
    """Return a session id without the bits that identify its shard."""
    return session_id & _NUMBER_MASK


def follows_recovery(session_id: int) -> bool:
    """Return whether a session was opened in an epoch, that is, after some recovery."""
    return session_number(session_id) >= _EPOCH_MIN


def next_epoch(last_number: int, unix_ms: int) -> int:
    """Return the epoch for a recovery at `unix_ms`, of data whose last session had this number."""
    clock_epoch = (unix_ms - _ORIGIN_MS) * SESSIONS_PER_SECOND // 1000
    if max(last_number + EPOCH_STEP_MIN, _EPOCH_MIN) <= clock_epoch <= _EPOCH_MAX:
        return clock_epoch
    # The clock is wrong, or was at an earlier recovery. Skip far ahead, by an amount that still
    # differs between two restores of one backup.
    return max(last_number, _EPOCH_MIN) + _SLOW_CLOCK_STEP + clock_epoch % _SLOW_CLOCK_STEP


def token_floor(session_id: int) -> int:
    """Return a number above all fencing tokens from before the epoch of this session.

    It is 0 in a cluster that was never recovered. An epoch can be passed in place of a session id.
    """
    return session_number(session_id) << _TOKEN_BITS if follows_recovery(session_id) else 0
