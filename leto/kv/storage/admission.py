"""The rules for the writes of a script while memory or a disk is full.

Full memory follows Redis. A script may not start with a write that can add data, but after its
first write it runs to its end. A script with a shebang, or a function, does not start at all unless
it has the flag `no-writes` or `allow-oom`.

The reserve of a full disk is needed for deletions, so there an earlier write does not help. If a
script has one write rejected and another one accepted, `leto.kv.script_effects` undoes the script.
"""

from collections.abc import Sequence

from leto.kv.errors import CommandError
from leto.resp import ErrorReply, Reply


class Admission:
    """The decisions about the writes of one run of a script.

    Args:
        error: the reply to commands that can add data: `OOM`, or `MISCONF` for a full disk.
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
            CommandError: it may not.
        """
        self._allows_oom = b"allow-oom" in flags
        if not self._allows_oom and b"no-writes" not in flags:
            self._has_rejected_start = True
            raise CommandError(self.error)

    def admit_write(self, *, may_grow: bool) -> bool:
        """Decide whether the script may execute its next write."""
        must_finish = self._has_written and not self._is_disk_full
        if may_grow and not self._allows_oom and not must_finish:
            self._has_rejected_write = True
            return False
        self._has_written = True
        return True

    def rejection(self, reply: Reply) -> ErrorReply | None:
        """Return the client's error if the script, which ended with `reply`, must not be applied."""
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
        """Whether a rejection also discards the transaction that contains the script.

        In Redis, `OOM` for a script's first write is an ordinary error inside the reply to EXEC.
        """
        return self._has_rejected_start or self._is_disk_full
