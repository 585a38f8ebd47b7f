"""The error report for damaged data on disk.

`leto.wal.recovery` detects damage in the log, and `leto.wal.snapshots` in snapshots.
"""

from typing import Final

import attrs


def rejoin_remedy(join_option: str) -> str:
    """Return the remedy for damage, for a node whose option for joining has this spelling."""
    return (
        "Check the disk. Then remove this node by sending LEAVE to a running member, move its data"
        f" directory away, and restart it with {join_option}: it copies all data from the other"
        " nodes. If all nodes are damaged, change nothing, and use `leto repair`."
    )


REJOIN_REMEDY: Final = rejoin_remedy("-join")
UPGRADE_REMEDY: Final = "Use the version of Leto that wrote this directory, or a newer one."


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
