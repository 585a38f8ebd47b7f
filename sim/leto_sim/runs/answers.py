"""The outcomes of a request that a test sends to a simulated cluster."""

from typing import TypeAlias


class NotApplied(Exception):
    """Raised if a request was definitely not executed.

    Attributes:
        leader: The name of the node to try instead, if known.
    """

    def __init__(self, what: str, leader: str | None = None) -> None:
        super().__init__(f"{what}; ask {leader or 'again later, since no leader is known'}")
        self.leader = leader


class MaybeApplied(Exception):
    """Raised if a command's outcome is unknown: it may have been applied, or may be later."""


Answer: TypeAlias = bytes | NotApplied | MaybeApplied
