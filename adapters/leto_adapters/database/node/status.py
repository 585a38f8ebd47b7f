"""The database's part of its node's INFO and health, and so of `leto status` and the metrics."""

from collections.abc import Iterator
from typing import Final

import attrs

from leto.server.admin.condition import Condition, Severity
from leto_adapters.database.node.write_lock import LockQueue

_WARNING_AFTER_S: Final = 5.0  # the default timeout of the other writers
_PROBLEM_AFTER_S: Final = 15.0


@attrs.frozen
class DatabaseStatus:
    """The database's `EmbedderStatus`. Only the leader knows who holds the write lock."""

    _lock_queue: LockQueue

    def info_fields(self, section: str) -> Iterator[tuple[str, str]]:
        """Yield the field that describes the holder of the write lock."""
        if section == "Raft":
            yield "write_lock", self._lock_queue.describe_holder()[0]

    def conditions(self) -> Iterator[Condition]:
        """Yield a condition if the write lock has been held for long."""
        holder, age_s = self._lock_queue.describe_holder()
        if age_s >= _WARNING_AFTER_S:
            yield Condition(
                "write_lock_held",
                Severity.PROBLEM if age_s >= _PROBLEM_AFTER_S else Severity.WARNING,
                f"{holder}, so no other can write: end its transaction, or set idle_timeout=",
            )
