"""The error for the parts of the simulator and of the adapters that do not run on Windows."""

from importlib.util import find_spec


class UnsupportedSystem(ModuleNotFoundError):
    """An error for a feature that needs Python's POSIX modules, on a system that lacks them."""


def require_posix(feature: str) -> None:
    """Raise `UnsupportedSystem` for `feature`, unless this is a POSIX system."""
    if find_spec("fcntl") is None:
        # With `name="fcntl"`, Python would print a traceback in place of this message.
        raise UnsupportedSystem(
            f"{feature} needs a POSIX system, such as Linux. On Windows, run it in WSL"
            " (the Windows Subsystem for Linux).",
        )
