"""The interface through which a server looks at keys outside of the log.

A restore deletes the old keys before it loads the new ones, because both might not fit in memory.
So a server gets this interface from `KeyValueMachine.data`, which is None during a restore, and the
type checker makes each caller handle that case. Do not keep it from one turn to the next.
"""

from collections.abc import Iterator
from typing import Protocol

from leto.kv.storage.keyspace import Keyspace
from leto.resp import Reply, Request, Simple
from leto.steps import Incremental


class Data(Protocol):
    """The keys of all client databases. `KeyValueMachine` documents the methods."""

    def keyspace(self, db_index: int) -> Keyspace: ...

    def keyspaces(self) -> Iterator[tuple[int, Keyspace]]: ...

    def type_of(self, db_index: int, key: bytes) -> Simple: ...

    def key_expires_at_ms(self, db_index: int, key: bytes) -> int | None: ...

    def last_stream_id(self, db_index: int, key: bytes) -> bytes | None: ...

    def read(self, request: Request, stamp_ms: int) -> Reply: ...

    def begin_read(self, request: Request, unix_ms: int) -> Reply | Incremental[Reply]: ...
