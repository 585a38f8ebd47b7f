"""The error report for damaged data on disk.

`leto.wal.recovery` detects damage in the log, and `leto.wal.snapshots` in snapshots.
"""

from typing import Final

import attrs

REJOIN_REMEDY: Final = (
    "Check the disk. Then LEAVE this node's name on a live member, move the data directory "
    "away, and start the node again with -join: it fetches everything from the others. "
    "If all nodes are damaged, change nothing, and use `leto repair`."
)
UPGRADE_REMEDY: Final = "Start a Leto at least as new as the one that wrote this directory."


@attrs.frozen
class Corrupt:
    """A report that durable data is damaged or missing. The node must not run with this data.

    Attributes:
        file: The name of the affected file.
        offset: The position of the problem in the file.
        reason: A description of the problem.
        remedy: What the operator should do.
    """

    file: str
    offset: int
    reason: str
    remedy: str = REJOIN_REMEDY

    @property
    def finding(self) -> str:
        """The place and the problem, without the remedy."""
        return f"{self.file} at offset {self.offset}: {self.reason}"

    def __str__(self) -> str:
        return f"{self.finding}. {self.remedy}"
