"""A health condition: something that is wrong with a node, and how serious that is."""

from enum import Enum

import attrs


class Severity(Enum):
    """How serious a condition is, most serious first. The values appear in metrics.

    Attributes:
        NOT_SERVING: This node cannot store or serve. `/readyz` is 503, and `leto status` exits
            with 1.
        PROBLEM: An operator is needed now, so `leto status` exits with 1. `/readyz` stays 200,
            because clients are no better off if a load balancer removes this node.
        WARNING: Clients are not affected yet.
    """

    NOT_SERVING = "not_serving"
    PROBLEM = "problem"
    WARNING = "warning"


@attrs.frozen
class Condition:
    """One thing that is currently wrong.

    Attributes:
        name: The kind of condition. Alerts select by it, so never rename one.
        severity: How serious it is.
        text: One line for the operator. It names the node, disk or link at fault, and the remedy.
        subject: The member or the slots concerned, if a node can have several conditions of this
            kind at once.
        may_be_intended: Whether the operator may have chosen this. The log then has no hourly
            reminder of it.
    """

    name: str
    severity: Severity
    text: str
    subject: str = ""
    may_be_intended: bool = False
