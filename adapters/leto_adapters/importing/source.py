"""One source server of a live import: its RDB snapshot, followed by its replication stream.

The snapshot is read twice. The first pass validates it, because the import deletes the cluster's
data before writing. The spool keeps everything that arrives in the meantime.
"""

from collections.abc import Iterator
from typing import Final

from leto.kv.rdb import Item, MalformedRdb, RdbInput, read_dump
from leto.kv.rdb.reader import RdbTooNew
from leto.resp import RequestParser
from leto_adapters.errors import Failed
from leto_adapters.importing.psync import ReplicationLink
from leto_adapters.importing.report import Report, describe_too_new
from leto_adapters.importing.scratch import Scratch
from leto_adapters.importing.servers import Server
from leto_adapters.importing.spool import FullResyncNeeded, Spool
from leto_adapters.importing.target import Target
from leto_adapters.importing.writes import WriteTranslator

_REQUESTS_PER_BATCH: Final = 1_000
_READ_TIMEOUT_S: Final = 1.0
_FLUSH_COMMANDS: Final = frozenset([b"FLUSHALL", b"FLUSHDB"])


class SourceServer:
    """A Redis server from which the import replicates, through a buffer file (the spool).

    Args:
        server: Its address and credentials.
        report: The receiver of progress messages and skipped keys.
        scratch: The place for the spool.
        has_all_keys: True if it is the only source, and not one master of a Redis Cluster.
    """

    def __init__(
        self, server: Server, report: Report, scratch: Scratch, *, has_all_keys: bool
    ) -> None:
        """Prepare to replicate from `server`; `link.start` connects to it.

        `has_all_keys` is true for a standalone server, and false for one of several masters of a
        Redis Cluster.
        """
        self.server = server
        self._report = report
        self._has_all_keys = has_all_keys
        self.spool = Spool(scratch)
        self.link = ReplicationLink(server, self.spool, report.print_message)
        self._write_translator = WriteTranslator()
        self._parser = RequestParser()
        self._read_bytes = 0  # of the command stream, fed to the parser

    def close(self) -> None:
        """Close the replication link and delete the spool."""
        self.link.close()
        self.spool.close()

    @property
    def offset(self) -> int:
        """The replication offset up to which commands have been passed to the target."""
        return self.link.stream_start_offset + self._read_bytes - self._parser.buffered_bytes

    # --- the snapshot --------------------------------------------------------------------

    def check_dump(self) -> None:
        """Receive and validate the RDB snapshot, then rewind the spool for `read_dump`.

        Raises:
            Failed: The snapshot is corrupt or too new.
        """
        self.spool.retains_read_data = True
        try:
            rdb_input = RdbInput(self._read_chunks())
            for _ in read_dump(rdb_input):
                self._report.print_progress(f"{rdb_input.offset >> 20} MiB received")
        except RdbTooNew as error:
            name = f"the snapshot of {self.server.address}"
            raise Failed(describe_too_new(name, error)) from error
        except MalformedRdb as error:
            raise Failed(
                f"cannot read the snapshot of {self.server.address}, so it was not imported:"
                f" {error}"
            ) from error
        self.spool.rewind()

    def read_dump(self) -> Iterator[Item]:
        """Yield the items of the validated snapshot, then prepare to read the command stream."""
        rdb_input = RdbInput(self._read_chunks(), is_checksum_verified=True)
        yield from read_dump(rdb_input)
        # A replica forwards its master's stream, whose last SELECT came before the snapshot.
        self._write_translator = WriteTranslator(
            int(rdb_input.aux_fields.get(b"repl-stream-db", b"0"))
        )
        self._parser = RequestParser()
        self._read_bytes = 0
        self._feed(rdb_input.read_buffered())

    def _read_chunks(self) -> Iterator[bytes]:
        """Yield data from the spool indefinitely, waiting whenever it is empty."""
        while True:
            chunk = self.spool.read(_READ_TIMEOUT_S)
            if chunk:
                yield chunk

    # --- the command stream --------------------------------------------------------------

    def copy_writes(self, target: Target, timeout_s: float) -> None:
        """Replay the next spooled commands on the target, waiting up to `timeout_s` for data.

        Raises:
            FullResyncNeeded: The import must start over from a new snapshot.
        """
        sent_ms = int(self.spool.oldest_unread_at * 1000)
        self._feed(self.spool.read(timeout_s))
        while requests := self._parser.take(_REQUESTS_PER_BATCH):
            for request in requests:
                if not self._has_all_keys and request[0].upper() in _FLUSH_COMMANDS:
                    # Replaying it would also delete the other masters' keys.
                    raise FullResyncNeeded(f"{self.server.address} has deleted all its keys")
                self._write_translator.replay(request, sent_ms, target, self._report)
        if self._parser.error is not None:
            raise Failed(f"cannot parse the writes of {self.server.address}: {self._parser.error}")
        if not self.spool.unread_bytes:
            target.flush()
        self.link.applied_offset = self.offset

    def _feed(self, chunk: bytes) -> None:
        """Pass bytes of the command stream to the parser, and count them for `offset`."""
        if chunk:
            self._parser.feed(chunk)
            self._read_bytes += len(chunk)
