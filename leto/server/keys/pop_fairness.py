"""Fairness between the blocked clients of different nodes.

Each node queues only its own clients, and the leader sees a new element first, so its clients would
always win. A node that has popped from a key therefore counts the attempts of other nodes that have
found the key empty. That is its *debt*. It *yields* that many of the key's next elements: it leaves
each one to the other nodes for a moment, even if a new client of its own arrives meanwhile.

Invariant: a key is yielded for at most `_YIELD_US` at a time, and what is left is then offered.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

from leto.control_commands import DATABASE
from leto.resp import Request
from leto.server.host.timers import Timer, Timers

_YIELD_US: Final = 20_000  # a follower may apply a push 10 ms after the leader
_DEBT_MAX: Final = 8
_KEYS_MAX: Final = 1_000

_KeyId: TypeAlias = tuple[int, bytes]  # with its database


class PopFairness:
    """This node's debts to other nodes. `offer` gets the database and the key after a yield."""

    def __init__(self, timers: Timers, offer: Callable[[int, bytes], None]) -> None:
        self._timers = timers
        self._offer = offer
        self._debts: dict[_KeyId, int] = {}
        # The keys of which this node has won the latest element, so that their debts still grow.
        self._won_keys: dict[_KeyId, None] = {}
        self._yield_timers: dict[_KeyId, Timer] = {}

    def on_pop(self, db_index: int, key: bytes) -> None:
        """Start to count the attempts that a pop of this node has beaten."""
        if len(self._debts) >= _KEYS_MAX:
            self._debts.clear()
            self._won_keys.clear()
        self._debts[db_index, key] = 0
        self._won_keys[db_index, key] = None

    def on_empty_pop(self, db_index: int, key: bytes) -> None:
        """Forget the debt of a key, because another node has beaten this one."""
        self._debts.pop((db_index, key), None)
        self._won_keys.pop((db_index, key), None)

    def on_remote_empty_pop(self, request: Request) -> None:
        """Count another node's failed pop for each argument that is a key which this node won."""
        if self._won_keys:
            db_index = int(request[1]) if request[0] == DATABASE else 0
            for arg in request:
                if (db_index, arg) in self._won_keys:
                    self._debts[db_index, arg] = min(self._debts[db_index, arg] + 1, _DEBT_MAX)

    def has_debt(self, db_index: int, key: bytes) -> bool:
        """Return whether `try_yield` must be asked before this key is offered."""
        return bool(self._debts.get((db_index, key))) or (db_index, key) in self._yield_timers

    def try_yield(self, db_index: int, key: bytes, element_count: int) -> bool:
        """Leave the elements of a key with a debt to other nodes; return whether they are left.

        A yield ends early if they have been taken, or if there are enough for every node.
        """
        key_id = db_index, key
        if not 0 < element_count <= _DEBT_MAX:
            if key_id in self._yield_timers:
                self._yield_timers.pop(key_id).close()
            return False
        if key_id not in self._yield_timers:
            self._debts[key_id] -= 1
            self._won_keys.pop(key_id, None)
            timer = Timer(self._timers, partial(self._end_yield, db_index, key))
            timer.set_in(_YIELD_US)
            self._yield_timers[key_id] = timer
        return True

    def _end_yield(self, db_index: int, key: bytes) -> None:
        self._yield_timers.pop((db_index, key)).close()
        self._offer(db_index, key)
