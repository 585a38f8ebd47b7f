"""`leto_adapters.driving.applier`, under its name from the first release."""

from leto_adapters.driving.applier import (
    IDLE_S,
    RETRY_S,
    Applier,
    NodeT,
    NotDone,
    Request,
    Waiting,
    now_us,
    proposal,
    seconds_until,
    try_each_node,
    try_each_node_blocking,
)

__all__ = [
    "IDLE_S",
    "RETRY_S",
    "Applier",
    "NodeT",
    "NotDone",
    "Request",
    "Waiting",
    "now_us",
    "proposal",
    "seconds_until",
    "try_each_node",
    "try_each_node_blocking",
    "whoever_can",
    "whoever_can_now",
]


# Names from earlier releases.
whoever_can = try_each_node
whoever_can_now = try_each_node_blocking
