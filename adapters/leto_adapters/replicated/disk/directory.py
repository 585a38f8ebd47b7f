"""The subdirectory of a node's data directory that holds the files of a state machine on disk.

Setting it up takes several steps: the machine creates its files, imports any existing data, and
commits its first notes. A marker file is present until all of that is durable, so an interrupted
setup is simply repeated.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from leto.server.log.machine_files import MACHINE_DIRECTORY
from leto.server.log.repair.state import DAMAGED_PREFIX
from leto.server.settings import InitialData
from leto_adapters.runtime.directory import sync_directory, sync_file

RESTORED_FILE: Final = "restored.backup"
"""The file in which `leto restore` leaves a backup, for the first start of the node to import."""

_INCOMPLETE_MARKER: Final = "setup-incomplete"
_INITIAL_DATA_FILE: Final = "initial-data"
_DAMAGE_MARKER: Final = "data-is-wrong"


class MachineDirectory:
    """The directory of a state machine's files, within the data directory at `data_path`."""

    def __init__(self, data_path: Path) -> None:
        self.path = data_path / MACHINE_DIRECTORY
        self._damaged_path = data_path / (DAMAGED_PREFIX + MACHINE_DIRECTORY)
        self._initial_data_file = data_path / _INITIAL_DATA_FILE
        self._marker = self.path / _INCOMPLETE_MARKER

    @property
    def needs_setup(self) -> bool:
        """True if the directory is missing or empty, or if its setup was interrupted."""
        return not self.path.is_dir() or self._marker.exists() or not any(self.path.iterdir())

    def measure_size(self) -> int:
        """Return the total size of the machine's files."""
        size_bytes = 0
        for folder, _, names in os.walk(self.path):
            for name in names:
                with suppress(OSError):  # the machine's thread may have deleted the file
                    size_bytes += Path(folder, name).stat().st_size
        return size_bytes

    def begin_setup(self) -> None:
        """Create the directory or empty it, and mark it durably as incomplete."""
        self.path.mkdir(mode=0o700, exist_ok=True)
        self._marker.touch()
        self._initial_data_file.unlink(missing_ok=True)
        for leftover in sorted(self.path.iterdir()):
            if leftover.is_dir():
                shutil.rmtree(leftover)
            elif leftover != self._marker:
                leftover.unlink()
        sync_directory(self.path)
        sync_directory(self.path.parent)

    @property
    def initial_data(self) -> InitialData | None:
        """What `record_initial_data` has stored during the last setup, if anything."""
        try:
            return InitialData.decode(self._initial_data_file.read_text("utf-8", "replace"))
        except FileNotFoundError:
            return None

    def record_initial_data(self, initial_data: InitialData) -> None:
        """Store durably where the data of the current setup comes from."""
        self._initial_data_file.write_text(initial_data.encode(), "utf-8", "replace")
        sync_file(self._initial_data_file)
        sync_directory(self.path.parent)

    @property
    def damage(self) -> str | None:
        """The reason that `mark_damaged` has stored, or None if it has not been called."""
        try:
            return (self.path / _DAMAGE_MARKER).read_text(errors="replace") or "its data is wrong"
        except FileNotFoundError:
            return None

    def mark_damaged(self, reason: str) -> None:
        """Record durably that the machine's data is wrong, so that no later start serves it."""
        (self.path / _DAMAGE_MARKER).write_text(reason, errors="replace")
        sync_directory(self.path)

    def set_aside(self) -> None:
        """Rename the directory for a repair, unless an interrupted attempt has already done so."""
        if not self._damaged_path.exists():
            self.path.rename(self._damaged_path)

    def delete_set_aside(self) -> None:
        """Delete the directory that `set_aside` has kept."""
        shutil.rmtree(self._damaged_path, ignore_errors=True)

    def finish_setup(self) -> None:
        """Mark the directory as complete. The machine must have synced its files."""
        sync_directory(self.path)
        self._marker.unlink()
        sync_directory(self.path)
