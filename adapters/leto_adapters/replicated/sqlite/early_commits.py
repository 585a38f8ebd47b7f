"""The responses of commands that the writer has committed before Leto asked for a commit.

A few commands need the boundary of a transaction: SQLite changes the enforcement of foreign keys
only between transactions, and a comparison must read the data as of one command. The database is
then ahead of Leto's notes, so after a crash Leto applies some commands again. An early commit
therefore stores their responses, and the writer returns those instead of executing them twice.
"""

from collections import deque
from hashlib import blake2b

from leto.replicated.encoding import from_bytes, to_bytes


class EarlyCommits:
    """The commands since Leto's last commit, and those that the database already contains.

    Args:
        stored: What `encode` had returned for the database's last commit.
    """

    def __init__(self, stored: bytes | None) -> None:
        self._applied: list[tuple[bytes, int, bytes]] = []  # command, time, response
        self._ahead = deque[tuple[bytes, bytes]](() if stored is None else from_bytes(stored))

    @property
    def is_database_ahead(self) -> bool:
        """True if the database contains commands that Leto has yet to apply again."""
        return bool(self._ahead)

    def take_stored_response(self, command: bytes, now_ms: int) -> bytes | None:
        """Return the response of a command that the database already contains, or else None."""
        if self._ahead:
            wanted = _fingerprint(command, now_ms)
            # Nothing matches if the database is a backup that has started a new cluster.
            while self._ahead:
                fingerprint, response = self._ahead.popleft()
                if fingerprint == wanted:
                    return response
        return None

    def on_applied(self, command: bytes, now_ms: int, response: bytes) -> None:
        """Record the response that Leto gets for a command."""
        self._applied.append((command, now_ms, response))

    def on_notes_written(self) -> None:
        """Forget the applied commands, which Leto's notes now cover."""
        self._applied.clear()

    def encode(self) -> bytes | None:
        """Return what the next commit must store, or None if Leto's notes cover all commands."""
        responses = [
            (_fingerprint(command, now_ms), response) for command, now_ms, response in self._applied
        ]
        responses += self._ahead
        return to_bytes(responses) if responses else None


def _fingerprint(command: bytes, now_ms: int) -> bytes:
    return blake2b(command, digest_size=16, salt=b"%d" % now_ms).digest()
