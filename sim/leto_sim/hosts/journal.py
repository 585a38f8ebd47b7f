"""The record of faults, starts and exits in a simulated run, and a digest of all its traffic."""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Final
from weakref import WeakKeyDictionary

import attrs

from leto.raft.events import Event
from leto.raft.types import Micros
from leto.server.world import BytesReceived, ServerEvent
from leto_sim.hosts.network.base import SocketTable, TrafficObserver
from leto_sim.hosts.storage.power_loss import Loss
from leto_sim.world.time import Scheduler

TLS_HANDSHAKE: Final = b"\x16"
"""The first byte on a TLS connection."""

ROOT_PREFIX: Final = "leto-hosts-"
"""The name of the directory that contains those of the hosts, without its random suffix."""

_SUFFIX_BYTES: Final = 8  # as `tempfile` chooses it
_ROOT_SUFFIX: Final = re.compile(rb"(%s)(\w{1,%d})" % (ROOT_PREFIX.encode(), _SUFFIX_BYTES))


@attrs.frozen
class Entry:
    """An event of a run, such as a fault, or the start or end of a process."""

    time_us: Micros
    source: str  # the name of a host, or "network"
    text: str
    losses: Sequence[Loss] = ()  # of a power loss
    is_minor: bool = False  # a stall, or an error that the program has survived


class HostJournal(TrafficObserver):
    """The journal of a run. `page.RecordingJournal` extends it with every message.

    Attributes:
        listeners: Functions that are called with each new entry.
        errors: The number of exceptions that programs have survived, by type.
        restarts: The number of exits that were excused, by reason.
        checked_operations: The numbers of answered and unanswered ones in `checked_histories`.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.entries: list[Entry] = []
        self.listeners: list[Callable[[Entry], None]] = []
        self.errors, self.restarts = Counter[str](), Counter[str]()
        self.checked_histories, self.checked_operations = 0, Counter[str]()
        self.logged_assertions: list[str] = []
        self._scheduler = scheduler
        self._hash = blake2b(digest_size=8)
        self._is_encrypted: dict[tuple[int, int], bool] = {}  # by process and connection
        self._last_bytes: dict[tuple[int, int], bytes] = {}  # likewise
        self._last_plaintext = WeakKeyDictionary[object, bytes]()  # by TLS session

    @property
    def digest(self) -> str:
        """A hash of all entries, and of all data that has arrived, with their times."""
        return self._hash.hexdigest()

    def record(
        self, source: str, text: str, losses: Sequence[Loss] = (), *, is_minor: bool = False
    ) -> None:
        """Append an entry at the current time. `losses` is the data that a power loss destroyed."""
        self.entries.append(Entry(self._scheduler.now, source, text, losses, is_minor))
        self._add_to_digest(source, b"")
        for listener in self.listeners:
            listener(self.entries[-1])

    def forget(self, source: str, first_entry: int) -> None:
        """Remove the entries of `source` from the position `first_entry` on."""
        later = self.entries[first_entry:]
        self.entries[first_entry:] = [entry for entry in later if entry.source != source]

    def on_raft_event(self, host: str, event: Event) -> None:
        """Observe an event that a Raft node has handled."""

    def on_event(self, table: SocketTable, event: ServerEvent) -> bool:
        """Add the bytes of a network event to the digest; return True to deliver it."""
        if type(event) is BytesReceived:
            # OpenSSL has a random generator of its own, so ciphertext differs between runs.
            # `on_decrypted` adds its content.
            connection_key = (table.process.pid, event.connection)
            is_handshake = event.data.startswith(TLS_HANDSHAKE)
            is_encrypted = self._is_encrypted.setdefault(connection_key, is_handshake)
            data = b"" if is_encrypted else self._mask_stream(connection_key, event.data)
            self._add_to_digest(table.process.name, data)
        return True

    def on_decrypted(self, table: SocketTable, session: object, data: bytes) -> None:
        """Add to the digest what a program has read from a TLS session."""
        before = self._last_plaintext.get(session, b"")
        data, self._last_plaintext[session] = _mask_part(before, data)
        self._add_to_digest(table.process.name, data)

    def on_datagram_arrived(self, number: int, table: SocketTable, data: bytes) -> None:  # noqa: ARG002
        self._add_to_digest(table.process.name, mask_root(data))

    def _mask_stream(self, connection_key: tuple[int, int], data: bytes) -> bytes:
        before = self._last_bytes.get(connection_key, b"")
        data, self._last_bytes[connection_key] = _mask_part(before, data)
        return data

    def _add_to_digest(self, source: str, data: bytes) -> None:
        self._hash.update(b"%d %s %s" % (self._scheduler.now, source.encode(), data))


def _mask_part(before: bytes, data: bytes) -> tuple[bytes, bytes]:
    """Apply `mask_root` to a part of a stream, which may begin in the middle of a path.

    Return the masked part, and the `before` for the next one.
    """
    joined = before + data
    return mask_root(joined)[len(before) :], joined[-len(ROOT_PREFIX) - _SUFFIX_BYTES :]


def mask_root(data: bytes) -> bytes:
    """Overwrite the random part of the hosts' paths, which programs may send to each other."""
    return _ROOT_SUFFIX.sub(lambda match: match[1] + bytes(len(match[2])), data)
