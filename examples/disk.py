"""`leto_adapters.driving.disk`, under the name that it had in the first release."""

from leto_adapters.driving.disk import (
    Content,
    Disk,
    Done,
    Order,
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
