"""The check that no backup replaces a shard that has answered in the last ten seconds.

It watches the machines, and does not ask them. A shard answers while one of its servers runs and
has read its log, even if it still loads its snapshot. The other shards ask only one node at a time,
so they may miss a shard that answers for just a moment.
"""

from typing import Final

from leto.raft.types import Micros
from leto_sim.systems.servers.disaster_walk.datacenter import Datacenter
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND

ANSWERING_SHARD_STAYS: Final = "a backup replaces a shard only after ten seconds of silence"
_SILENCE_US: Final = 10 * SECOND
_NOTICED_AFTER_US: Final = 6 * SECOND  # gossip with each of three nodes, and a cut link
_SAMPLE_INTERVAL_US: Final = 250 * MS


class AnsweringShards:
    """The times at which each shard has answered, and the shards that RAFT MEET could replace."""

    def __init__(self, datacenter: Datacenter) -> None:
        """Start watching the machines."""
        self._datacenter = datacenter
        self._answers_since: dict[int, Micros] = {}
        self._last_answer_at: dict[int, Micros] = {}  # once it has answered for long enough
        self._replaceable_ids: set[int] = set()
        self._sample()

    def on_meet(self) -> None:
        """Note which shards are silent, because a RAFT MEET may just have taken effect."""
        silent_since = self._datacenter.scheduler.now - _SILENCE_US
        shard_ids = [machine.shard_id for machine in self._datacenter.machines]
        for shard_id in (*shard_ids, *self._last_answer_at):
            if self._last_answer_at.get(shard_id, silent_since) <= silent_since:
                self._replaceable_ids.add(shard_id)

    def check_replacement(self, shard_id: int, key: str) -> None:
        """Fail if the shard that has lost `key` to a backup was not silent at a RAFT MEET."""
        if shard_id in self._last_answer_at and shard_id not in self._replaceable_ids:
            raise PropertyViolated(
                ANSWERING_SHARD_STAYS,
                f"a backup has taken the key {key} from the shard {shard_id:016x}, which had"
                " answered less than ten seconds before RAFT MEET",
            )

    def _sample(self) -> None:
        scheduler = self._datacenter.scheduler
        self._answers_since = {
            machine.shard_id: self._answers_since.get(machine.shard_id, scheduler.now)
            for machine in self._datacenter.machines
            if machine.is_answering
        }
        for shard_id, since in self._answers_since.items():
            if scheduler.now - since >= _NOTICED_AFTER_US:
                self._last_answer_at[shard_id] = scheduler.now
                self._replaceable_ids.discard(shard_id)
        scheduler.after(_SAMPLE_INTERVAL_US, self._sample)
