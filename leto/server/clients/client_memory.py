"""The accounting of the memory that a node uses on behalf of its clients.

Three kinds of memory are counted: the connections themselves, their large buffers, and the state
that clients build up between commands, such as transactions and subscriptions. Two limits apply.
`maxmemory-clients` is the operator's limit on buffers and state. The *budget* covers all three, and
follows the memory that the process has left; see `leto.server.keys.memory_limit`.

State can stay for ever, so it may fill only a part of each limit. The rest keeps new connections
and large requests possible. A little state is always allowed, so that one greedy client cannot make
the small transactions of the others fail.
"""

import enum
from typing import Final

from leto.resp import ErrorReply
from leto.server.runtime_config import RuntimeConfig

STATE_MEMORY_EXCEEDED: Final = ErrorReply(
    "OOM the transactions, subscriptions and other state of all clients use too much memory (see"
    " 'maxmemory-clients'), not applied"
)

# Upper estimates for a connection with small buffers.
_CONNECTION_BYTES: Final = 12 * 1024
_TLS_CONNECTION_BYTES: Final = 80 * 1024

_SMALL_STATE_BYTES: Final = 4 * 1024  # of one kind, for one client; always allowed
_STATE_SHARE: Final = 0.75  # of each limit
_TRACKING_SHARE: Final = 0.5  # tracked keys can be evicted, so they give way to other state
_UNLIMITED_BYTES: Final = 1 << 62


class StateKind(enum.IntEnum):  # as a dictionary key, an integer is hashed faster
    """A kind of state that a client keeps on the node."""

    TRANSACTION = enum.auto()
    WATCHED_KEYS = enum.auto()
    SUBSCRIPTIONS = enum.auto()
    TRACKED_KEYS = enum.auto()
    TRACKED_PREFIXES = enum.auto()
    NAME = enum.auto()
    LIBRARY_INFO = enum.auto()


class ClientMemory:
    """The memory of all clients together, and its limits.

    Attributes:
        connection_bytes: The fixed cost of the open connections.
        buffered_bytes: The large incomplete requests and unread replies; see `ClientTable`.
        state_bytes: The sum of the state in all accounts.
    """

    def __init__(self, runtime_config: RuntimeConfig) -> None:
        self.connection_bytes = 0
        self.buffered_bytes = 0
        self.state_bytes = 0
        self._runtime_config = runtime_config
        self._budget_bytes = _UNLIMITED_BYTES

    @property
    def variable_bytes(self) -> int:
        """The buffers and the state, which `maxmemory-clients` limits."""
        return self.buffered_bytes + self.state_bytes

    @property
    def total_bytes(self) -> int:
        """All memory of the clients, which the budget limits."""
        return self.connection_bytes + self.buffered_bytes + self.state_bytes

    @property
    def budget_bytes(self) -> int:
        """The limit on `total_bytes`. Setting `maxmemory-clients` to 0 lifts this limit, too."""
        is_limited = self._runtime_config.client_memory_max_bytes > 0
        return self._budget_bytes if is_limited else _UNLIMITED_BYTES

    @property
    def free_bytes(self) -> int:
        """How much the buffers may still grow; negative if a limit is exceeded."""
        return min(self._configured_limit_bytes - self.variable_bytes, self.free_budget_bytes)

    @property
    def free_budget_bytes(self) -> int:
        """How much of the budget is unused; negative if it is exceeded."""
        return self.budget_bytes - self.total_bytes

    @property
    def has_space_for_connections(self) -> bool:
        """True if the connections and the state are within the budget. Buffers come and go."""
        return self.connection_bytes + self.state_bytes <= self.budget_bytes

    @property
    def must_evict_tracked_keys(self) -> bool:
        """True if there is so much state that the tracking table must not grow."""
        return not self._fits_in_share_of_limits(0, _TRACKING_SHARE)

    def set_budget(self, budget_bytes: int) -> None:
        """Set the limit on `total_bytes`."""
        self._budget_bytes = budget_bytes

    def has_space_for_state(self, size_bytes: int) -> bool:
        """Return whether the clients may keep this much more state."""
        return self._fits_in_share_of_limits(size_bytes, _STATE_SHARE)

    def _fits_in_share_of_limits(self, size_bytes: int, share: float) -> bool:
        """Return whether state could grow by `size_bytes` within this share of each limit."""
        limit_bytes = min(self._configured_limit_bytes, self.budget_bytes - self.connection_bytes)
        return self.state_bytes + size_bytes <= share * limit_bytes

    @property
    def _configured_limit_bytes(self) -> int:
        """The operator's `maxmemory-clients` limit; practically unlimited if that is 0."""
        return self._runtime_config.client_memory_max_bytes or _UNLIMITED_BYTES


class MemoryAccount:
    """One connection's part of `ClientMemory`, apart from its buffers."""

    def __init__(self, pool: ClientMemory, *, is_encrypted: bool) -> None:
        """Open an account, and add the fixed cost of one connection to `pool`."""
        self.pool = pool
        self._connection_bytes = _TLS_CONNECTION_BYTES if is_encrypted else _CONNECTION_BYTES
        self._state_bytes: dict[StateKind, int] = {}
        self._is_open = True
        pool.connection_bytes += self._connection_bytes

    def try_add(self, kind: StateKind, size_bytes: int) -> bool:
        """Count `size_bytes` more state of one kind if the limits allow; return whether they do.

        A total of up to `_SMALL_STATE_BYTES` per kind is always allowed.
        """
        is_small = self._state_bytes.get(kind, 0) + size_bytes <= _SMALL_STATE_BYTES
        if size_bytes > 0 and not is_small and not self.pool.has_space_for_state(size_bytes):
            return False
        self.add(kind, size_bytes)
        return True

    def try_resize(self, kind: StateKind, size_bytes: int) -> bool:
        """Replace the size of one kind of state if there is memory; return whether there was."""
        return self.try_add(kind, size_bytes - self._state_bytes.get(kind, 0))

    def add(self, kind: StateKind, size_bytes: int) -> None:
        """Count more state regardless of the limits, or less if `size_bytes` is negative."""
        if self._is_open:
            self._state_bytes[kind] = self._state_bytes.get(kind, 0) + size_bytes
            self.pool.state_bytes += size_bytes

    def release(self, kind: StateKind) -> None:
        """Stop counting all state of one kind."""
        self.pool.state_bytes -= self._state_bytes.pop(kind, 0)

    def close(self) -> None:
        """Stop counting the connection and its state. Later calls change nothing."""
        if self._is_open:
            self._is_open = False
            self.pool.connection_bytes -= self._connection_bytes
            self.pool.state_bytes -= sum(self._state_bytes.values())
            self._state_bytes.clear()
