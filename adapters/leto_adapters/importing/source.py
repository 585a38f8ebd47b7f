"""One redis-server that a cluster follows: its dump, then the writes that it sends.

Responsible for reading the dump twice: first to see that all of it can be read, since the cluster's old
data is deleted before the first write. Nothing is lost meanwhile: the spool keeps what comes.
"""

from collections.abc import Iterator
from typing import Final

from leto.kv.rdb import Item, MalformedRdb, RdbInput, read_dump
from leto.resp import RequestParser
from leto_adapters.commands.subcommand import Failed
from leto_adapters.importing.psync import ReplicationLink
from leto_adapters.importing.report import Report
from leto_adapters.importing.servers import Server
from leto_adapters.importing.spool import FullResyncNeeded, Spool
from leto_adapters.importing.target import Target
from leto_adapters.importing.writes import WriteStream

_REQUESTS_PER_BATCH: Final = 1_000
_READ_TIMEOUT_S: Final = 1.0
_FLUSH_COMMANDS: Final = frozenset([b"FLUSHALL", b"FLUSHDB"])


class SourceServer:
    """A redis-server that is followed.

    Args:
        has_all_keys: no other server is followed, too.
    """

    def __init__(self, server: Server, *, has_all_keys: bool) -> None:
        self.server = server
        self._has_all_keys = has_all_keys
        self.spool = Spool()
        self.link = ReplicationLink(server.connect, self.spool)
        self._writes = WriteStream()
        self._parser = RequestParser()
        self._read_bytes = 0  # of the writes

    def close(self) -> None:
        """Hang up."""
        self.link.close()
        self.spool.close()

    @property
    def offset(self) -> int:
        """Up to which byte of the server's history all was written."""
        return self.link.first_offset + self._read_bytes - self._parser.buffered_bytes

    # --- the dump ------------------------------------------------------------------------

    def check_dump(self, report: Report) -> None:
        """Read the dump, and forget nothing of it.

        Raises:
            Failed: it cannot be read.
        """
        self.spool.retains_read_data = True
        try:
            source = RdbInput(self._read_chunks())
            for _ in read_dump(source):
                report.print_progress(f"{source.offset >> 20} MiB received")
        except MalformedRdb as malformed:
            raise Failed(
                f"the dump of {self.server.address} cannot be read, and nothing was written:"
                f" {malformed}"
            ) from malformed
        self.spool.rewind()

    def read_dump(self) -> Iterator[Item]:
        """Read the dump, which was checked; what has come behind it is next."""
        source = RdbInput(self._read_chunks(), is_checksum_verified=True)
        yield from read_dump(source)
        # A replica sends what its master has sent, which selected a database long ago.
        self._writes = WriteStream(int(source.aux_fields.get(b"repl-stream-db", b"0")))
        self._parser = RequestParser()
        self._read_bytes = 0
        self._feed(source.read_buffered())

    def _read_chunks(self) -> Iterator[bytes]:
        while True:
            piece = self.spool.read(_READ_TIMEOUT_S)
            if piece:
                yield piece

    # --- the writes ----------------------------------------------------------------------

    def copy_writes(self, target: Target, report: Report, within_s: float) -> None:
        """Write what has come, or wait for it a little.

        Raises:
            BegunAnew: it must be copied once more.
        """
        sent_ms = int(self.spool.oldest_unread_at * 1000)
        self._feed(self.spool.read(within_s))
        while requests := self._parser.take(_REQUESTS_PER_BATCH):
            for request in requests:
                if not self._has_all_keys and request[0].upper() in _FLUSH_COMMANDS:
                    raise FullResyncNeeded(
                        "a master has deleted its keys"
                    )  # and others have theirs
                self._writes.replay(request, sent_ms, target, report)
        if self._parser.error is not None:
            raise Failed(f"the server's writes cannot be read: {self._parser.error}")
        if not self.spool.unread_bytes:
            target.flush()
        self.link.applied_offset = self.offset

    def _feed(self, data: bytes) -> None:
        if data:
            self._parser.feed(data)
            self._read_bytes += len(data)
