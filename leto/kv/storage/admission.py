"""Admission control for a script's writes while memory or a disk is full.

When memory is full, Leto behaves like Redis. A script's first write is rejected if it can add data,
but once the script has written anything, it may run to its end. A script with a shebang, or a
function, does not start at all unless it has the flag `no-writes` or `allow-oom`.

When a disk is full, its reserve is needed for deletions, so an earlier write does not permit later
ones. If one write is accepted and another is rejected, `leto.kv.script_effects` rolls the script
back.
"""

from collections.abc import Sequence

from leto.kv.errors import CommandError
from leto.resp import ErrorReply, Reply


class Admission:
    """The admission decisions for one run of a script while memory or a disk is full.

    Args:
        error: The reply to commands that can add data: `OOM`, or `MISCONF` for a full disk.
    """

    def __init__(self, error: ErrorReply) -> None:
        self.error = error
        self._is_disk_full = not error.message.startswith("OOM ")
        self._allows_oom = False
        self._has_written = False
        self._has_rejected_start = False
        self._has_rejected_write = False

    def check_flags(self, flags: Sequence[bytes]) -> None:
        """Check whether a script that declares these flags may start.

        Raises:
            CommandError: The flags include neither `allow-oom` nor `no-writes`.
        """
        self._allows_oom = b"allow-oom" in flags
        if not self._allows_oom and b"no-writes" not in flags:
            self._has_rejected_start = True
            raise CommandError(self.error)

    def admit_write(self, *, may_grow: bool) -> bool:
        """Return whether the script may execute its next write, and record the decision.

        `may_grow` means that the write can add data. Such a write is rejected unless the script has
        the flag `allow-oom`. As in Redis, a script that has already written may finish when memory
        is full, but not when a disk is full.
        """
        must_finish = self._has_written and not self._is_disk_full
        if may_grow and not self._allows_oom and not must_finish:
            self._has_rejected_write = True
            return False
        self._has_written = True
        return True

    def rejection(self, reply: Reply) -> ErrorReply | None:
        """Return the error for the client if the finished script must not be applied, or None.

        `reply` is the reply with which the script ended.

        A script that was refused its start always fails. One that had a write rejected fails if it
        also wrote while a disk is full, or if it wrote nothing and ended with that error.
        """
        if self._has_rejected_start:
            return self.error
        if not self._has_rejected_write:
            return None
        if self._has_written:
            return self.error if self._is_disk_full else None
        if isinstance(reply, ErrorReply) and reply.message.startswith(self.error.message):
            return reply
        return None  # the script has handled the error

    @property
    def discards_transaction(self) -> bool:
        """True if a rejection also discards the transaction that contains the script.

        In Redis, `OOM` for a script's first write is an ordinary error inside the reply to EXEC.
        """
        return self._has_rejected_start or self._is_disk_full
