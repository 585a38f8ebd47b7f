"""Preconditions: what the sender of a request has assumed, and what must still hold in the log.

A node admits a request by its own view of the cluster, and the request may then travel or wait for
seconds. So every route to the log states the sender's assumptions in one `Preconditions` value:

    Route                           Module                              Transport
    a follower's batch of writes    `leto.server.log.forwarder`         `ForwardedBatch`
    a command for the leader        `leto.server.admin.leader_commands` `ForwardedAdminCommand`
    a follower with a full disk     `leto.server.keys.leader_proxy`     `ForwardedAdminCommand`
    a request for another shard     `leto.server.sharding.inbound`      a client connection

The fields have no defaults, so that a new condition must be considered for every route.

Invariant: a request is proposed only in a turn in which `PreconditionChecker.check` has passed it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import attrs

from leto.server.log import errors
from leto.wire import RejectionCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.raft.types import Micros
    from leto.resp import ErrorReply
    from leto.server.host.turn import Turn
    from leto.server.log.admission import AdmissionControl
    from leto.server.log.pending import PendingWrite
    from leto.server.log.upgrade import Upgrade

ANY_LEVEL: Final = 0
"""The `level` of a request that every command level can apply."""

_RETRIABLE_ERRORS: Final = (
    errors.NOT_PROPOSED,
    errors.USERS_CHANGED,
    errors.SLOTS_CHANGED,
    errors.LOADING,
)


@attrs.frozen(kw_only=True)
class Preconditions:
    """The conditions under which a request may be proposed. None means that one does not apply.

    Attributes:
        deadline: The last moment for proposing it, on this node's monotonic clock.
        users_fingerprint: The hash of the ACL rules by which another node has authorized it.
        slots_end: The end of this shard's range of slots, if it concerns all keys, as KEYS does.
            Each split lowers that number.
        may_grow: Whether it may add data, and so needs free memory and disk space.
        level: The command level that it needs.
    """

    deadline: Micros | None
    users_fingerprint: int | None
    slots_end: int | None
    may_grow: bool
    level: int


def only_level(level: int) -> Preconditions:
    """Return the preconditions of a write that this node has admitted, and that needs `level`."""
    return Preconditions(
        deadline=None, users_fingerprint=None, slots_end=None, may_grow=False, level=level
    )


def rejection_code_of(error: ErrorReply) -> RejectionCode:
    """Return what a follower must do with a batch for which `check` has returned this error."""
    return RejectionCode.LATER if error in _RETRIABLE_ERRORS else RejectionCode.GROWTH


class PreconditionChecker:
    """The comparison of a request's preconditions with the present state of this node."""

    def __init__(self, turn: Turn, admission: AdmissionControl, upgrade: Upgrade) -> None:
        self._turn = turn
        self._admission = admission
        self._upgrade = upgrade
        self.slots_end: Callable[[], int] = _no_slots  # a frontend with shards replaces this

    def check(self, preconditions: Preconditions) -> ErrorReply | None:
        """Return the error for the first condition that does not hold, or None if all do."""
        deadline, slots_end = preconditions.deadline, preconditions.slots_end
        if deadline is not None and deadline < self._turn.now:
            return errors.NOT_PROPOSED
        fingerprint = preconditions.users_fingerprint
        if fingerprint is not None and fingerprint != self._admission.users_fingerprint():
            return errors.USERS_CHANGED
        if slots_end is not None and slots_end != self.slots_end():
            return errors.SLOTS_CHANGED
        if preconditions.level != ANY_LEVEL and not self._upgrade.can_reach(preconditions.level):
            return errors.LOADING  # the sender had not caught up; a retry gets the precise error
        return self._admission.check_space() if preconditions.may_grow else None

    def check_write(self, write: PendingWrite) -> ErrorReply | None:
        """Check the preconditions of a queued write, if it has any."""
        return None if write.preconditions is None else self.check(write.preconditions)


def _no_slots() -> int:
    return 0
