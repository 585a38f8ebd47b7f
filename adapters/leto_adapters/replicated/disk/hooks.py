"""What Leto's own state machines on disk can customize beyond the public `DiskMachine`."""

import hashlib
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from typing import Any

from leto.levels import KEY_DIGESTS_LEVEL
from leto.server.admin.status import ServerStatus


class MachineHooks:
    """An optional base class of a `DiskMachine`. Its defaults apply to all other machines.

    Attributes:
        newest_level: The command level to which the hosts raise their log.
        joins_without_initial: Whether a node whose `initial` file is missing may join a cluster.
        server_status: Returns the status of the node's current server. It is set at the start.
        reload_files: Makes that server read its certificates and secrets again. It is set then too.
        around_node: Gets the node before it has joined, and returns a context manager whose block
            ends just before the node stops.
    """

    newest_level = KEY_DIGESTS_LEVEL
    joins_without_initial = False
    server_status: Callable[[], ServerStatus] | None = None
    reload_files: Callable[[], None] | None = None
    around_node: Callable[[Any], AbstractAsyncContextManager[object]] = nullcontext

    def prepare_to_write(self) -> Future[Any] | None:
        """Return None if `apply` and `commit` may be called now, or else what to wait for first.

        After the wait, call this again. The node keeps running meanwhile, but applies nothing.
        """
        return None

    def adopt_snapshot(self, _file: Path, /) -> Mapping[bytes, bytes] | None:
        """Act like `install` for a file from `freeze`, whose checksum has just been verified.

        Return None if the machine has no faster way for that. `install` is then called.
        """
        return None

    def digest_import(self, source: Path) -> str:
        """Return a digest of the data that has just been installed from `source`."""
        digest = hashlib.sha256()
        for path in (source, Path(f"{source}-wal")):  # the second file of a SQLite database
            if path.exists() and path.stat().st_size:
                with path.open("rb") as file:
                    digest.update(hashlib.file_digest(file, "sha256").digest())
        return digest.hexdigest()
