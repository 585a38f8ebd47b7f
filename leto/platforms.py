"""The error for the parts of the simulator and of the adapters that do not run on Windows."""

import sys
from importlib.util import find_spec


class UnsupportedSystem(ModuleNotFoundError):
    """An error for a feature that needs Python's POSIX modules, on a system that lacks them."""


def require_posix(feature: str) -> None:
    """Raise `UnsupportedSystem` for `feature`, unless this is a POSIX system."""
    if find_spec("fcntl") is None:
        raise UnsupportedSystem(
            f"{feature} needs a POSIX system, such as Linux. On Windows, run it in WSL"
            " (the Windows Subsystem for Linux).",
            # From 3.15, a traceback replaces the message if the name is that of a standard module.
            name="fcntl" if sys.version_info < (3, 15) else None,
        )
