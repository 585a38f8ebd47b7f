"""`leto_adapters.driving.disk`, under its name from the first release."""

from leto_adapters.driving.disk import (
    Content,
    Disk,
    DiskAction,
    Done,
    bootstrap,
)

__all__ = [
    "Content",
    "Disk",
    "Done",
    "Order",
    "bootstrap",
    "found",
]


# Names from earlier releases.
found = bootstrap
Order = DiskAction
