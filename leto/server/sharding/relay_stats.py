"""The statistics of the Pub/Sub relay, and the log lines about the messages that it has lost."""

from typing import Final

from leto.server.admin.store_status import InfoFields
from leto.server.host.host import Host
from leto.server.host.timers import Timer

_LOG_INTERVAL_US: Final = 5_000_000


class RelayStats:
    """This node's counts since it started. Losses are added up, and logged every few seconds."""

    def __init__(self, host: Host) -> None:
        self.relayed_count = 0
        self._lost_count = 0
        self._interruption_count = 0
        self._turn = host.turn
        self._unlogged: dict[tuple[str, str], int] = {}  # by the target's slots and the reason
        self._log_timer = Timer(host.timers, self.log_losses)

    def info_fields(self) -> InfoFields:
        """Yield the counts for INFO."""
        yield "relayed_messages", self.relayed_count
        yield "relay_lost_messages", self._lost_count
        yield "relay_interruptions", self._interruption_count

    def on_lost(self, count: int, slots_text: str, reason: str) -> None:
        """Record messages that have not, or may not have, reached the shard of these slots."""
        if not count:
            return
        self._lost_count += count
        self._unlogged[slots_text, reason] = self._unlogged.get((slots_text, reason), 0) + count
        self._log_timer.set_if_earlier(self._log_timer.deadline or self._turn.now)

    def on_interrupted(self, shard_id: int) -> None:
        """Record that another shard's leader has failed. Only that node knew what it had left."""
        self._interruption_count += 1
        self._turn.log_warning(
            "the leader of another shard has failed, and its last Pub/Sub messages may be lost",
            shard=f"{shard_id:016x}",
        )

    def log_losses(self) -> None:
        """Log the losses since the last call."""
        unlogged, self._unlogged = self._unlogged, {}
        for (slots_text, reason), count in unlogged.items():
            self._turn.log_warning(
                "Pub/Sub messages between shards may be lost",
                messages=count,
                to_slots=slots_text,
                reason=reason,
            )
        if unlogged:
            self._log_timer.set_in(_LOG_INTERVAL_US)
