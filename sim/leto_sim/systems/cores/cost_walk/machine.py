"""A state machine that is cheap to run, and whose snapshots are as large as a run wants."""

import zlib
from typing import Final

from leto.machine import StateMachine

_CHECKSUM_BYTES: Final = 4


class PaddedChecksum(StateMachine):
    """The checksum of all commands so far. Its snapshot is padded to `snapshot_bytes`."""

    def __init__(self, snapshot_bytes: int) -> None:
        self._checksum = 0
        self._snapshot_bytes = snapshot_bytes

    def apply(self, command: bytes) -> bytes:
        self._checksum = zlib.crc32(command, self._checksum)
        return b""

    def snapshot(self) -> bytes:
        return self._checksum.to_bytes(_CHECKSUM_BYTES, "big").ljust(self._snapshot_bytes, b"\0")

    def restore(self, content: bytes) -> None:
        self._checksum = int.from_bytes(content[:_CHECKSUM_BYTES], "big")
