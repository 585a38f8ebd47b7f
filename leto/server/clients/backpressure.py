"""Backpressure: a node stops reading from a client that has too much work outstanding.

There are three soft limits: on the number of pending commands, on their size, and on the size of
the unread replies. Reading pauses at any of them. It resumes only at half of each, to avoid
flapping.
"""

from leto.server.clients.reply_queue import ReplyQueue
from leto.server.host.connection_table import ConnectionTable
from leto.server.settings import Limits
from leto.server.world import ConnectionId


class Backpressure:
    """The flow control of one client connection.

    Attributes:
        is_paused: True if the I/O layer has been told to stop reading from the client.
        pending_input_bytes: The input received since the reply queue was last empty, or held only
            a blocked command.
    """

    def __init__(
        self,
        connection_id: ConnectionId,
        replies: ReplyQueue,
        connection_table: ConnectionTable,
        limits: Limits,
    ) -> None:
        self.is_paused = False
        self.pending_input_bytes = 0
        self._connection_id = connection_id
        self._replies = replies
        self._connection_table = connection_table
        self._limits = limits

    def is_backlogged(self) -> bool:
        """Return whether pending requests or unread replies exceed their soft limits."""
        replies, limits = self._replies, self._limits
        return (
            replies.command_count >= limits.pipeline_commands_max
            or (self.pending_input_bytes > limits.pipeline_bytes_max and bool(replies.items))
            or replies.unsent_bytes > limits.output_soft_bytes
        )

    def update(self) -> None:
        """Pause or resume reading from the client, according to its backlog."""
        if self.is_paused:
            if self._is_within_half_of_limits():
                self.is_paused = False
                self._connection_table.resume_reading(self._connection_id)
        elif self.is_backlogged():
            self.is_paused = True
            self._connection_table.pause_reading(self._connection_id)

    def _is_within_half_of_limits(self) -> bool:
        """Return whether the backlog is at most half of each soft limit."""
        replies, limits = self._replies, self._limits
        return (
            replies.command_count * 2 <= limits.pipeline_commands_max
            and (self.pending_input_bytes * 2 <= limits.pipeline_bytes_max or not replies.items)
            and replies.unsent_bytes * 2 <= limits.output_soft_bytes
        )
