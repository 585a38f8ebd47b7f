"""What a replicated program inherits from: `leto.replicated.Machine`, and what can be awaited of it.

Responsible for reading, for waiting until something is so, and for locks: their state is replicated with
the program's own.
"""

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Self, TypeVar, cast

from leto import replicated as core
from leto.raft.events import ReadPolicy
from leto.replicated import command
from leto.replicated.machine import context_of
from leto_adapters.replicated.caller import Caller
from leto_adapters.replicated.locks import Lease, LockContext
from leto_adapters.replicated.node import ReplicatedNode
from leto_adapters.threads import Asynchronous

ResultT = TypeVar("ResultT")


class Machine(core.Machine, Asynchronous):
    """A program's replicated object: annotated attributes are its content, `@command` marks what changes it.

    An attribute holds a value that never changes (numbers, texts, bytes, tuples, frozen attrs
    values), or a dict, list or set of such, or a machine. Without a default it begins empty.

    Outside its commands it can be read, as this node knows it, and not changed.
    """

    _leases: dict[str, Lease]
    _tokens: int = 0  # given so far

    @property
    def node(self) -> ReplicatedNode[Self]:
        """The node that replicates it: who leads, who is a member, and what operators do.

        Raises:
            TypeError: it is not replicated.
        """
        return cast("ReplicatedNode[Self]", self._caller.node)

    def read(
        self, look: Callable[[Self], ResultT], *, policy: ReadPolicy = ReadPolicy.INDEX
    ) -> Coroutine[Any, Any, ResultT]:
        """Look at it when nothing is missing that was acknowledged anywhere before."""
        return self._caller.read(lambda: look(self), policy)

    def until(self, is_so: Callable[[Self], object]) -> Coroutine[Any, Any, None]:
        """Wait until something is so, as this node knows it."""
        return self._caller.wait_until(lambda: is_so(self))

    def lock(self, name: str, *, ttl_s: float = 10) -> AbstractAsyncContextManager[int]:
        """Hold a lock while a block runs; the block is given its token, greater than every one before.

        Args:
            name: of the lock; no other block holds one of that name meanwhile.
            ttl_s: how long others wait when the holder has died. While it lives, the lock is renewed;
                a block that could not renew it in time is cancelled, and ends with `LeaseLost`.
        """
        return LockContext(self, f"lock:{name}", ttl_s)

    def lead(self, name: str = "", *, ttl_s: float = 10) -> AbstractAsyncContextManager[int]:
        """Wait to be elected, and lead while a block runs; as a lock, of which `leader` tells the holder."""
        return LockContext(self, f"leader:{name}", ttl_s)

    def leader(self, name: str = "") -> str | None:
        """The name of the node that leads, as this one knows it."""
        lease = self._leases.get(f"leader:{name}")
        return None if lease is None else lease.node

    @command
    def _take_lease(self, name: str, key: str, node: str, ttl_ms: int) -> Lease:
        """Have a lease, or renew it; else whose it is."""
        held = self._leases.get(name)
        if held is not None and held.key != key and held.until_ms > self.now_ms:
            return held
        if held is None or held.key != key:
            self._tokens += 1
            token = self._tokens
        else:
            token = held.token
        self._leases[name] = lease = Lease(node, key, token, self.now_ms + ttl_ms)
        return lease

    @command
    def _release_lease(self, name: str, key: str) -> None:
        held = self._leases.get(name)
        if held is not None and held.key == key:
            del self._leases[name]

    @property
    def _caller(self) -> Caller:
        caller = context_of(self).caller
        if not isinstance(caller, Caller):
            raise TypeError(f"{type(self).__name__} is not replicated yet")
        return caller
