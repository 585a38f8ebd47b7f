"""Raising the command level under a leader that does not do so for its followers.

Before peer protocol 1.4, a forwarded batch could not state the level that it needs. The follower
then puts the switch to that level into the batch itself.
"""

from leto.control_commands import level_command
from leto.raft.status import Status
from leto.server.log.batches import WriteBatcher
from leto.server.log.upgrade import Upgrade


def add_level_switch(batches: WriteBatcher, upgrade: Upgrade, status: Status) -> bool:
    """Put the switch ahead of the queued writes if they need one; return whether to send them now.

    A follower that lags must wait, because it cannot know whether the log is still empty.
    """
    batch = batches.open_batch
    if upgrade.has_reached(batch.needed_level):
        return True
    if status.lag:
        return False
    has_switch = batch.pending_replies[0].requests == [level_command(batch.needed_level)]
    if not has_switch:  # it is there already if the batch has lingered, or was rejected
        upgrade.raise_level_if_automatic(batch.needed_level)
    return True
