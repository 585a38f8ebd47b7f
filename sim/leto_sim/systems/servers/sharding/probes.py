"""Probe keys, one for each hash slot of interest, which show which shard serves that slot.

They are written before the first split. In the end, each shard is sent writes for the slots at the
shard boundaries and for those of the clients' keys, and exactly one shard must execute each.
"""

from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Final

from leto.kv.sharding.slots import SLOT_COUNT, slot_of
from leto.resp import Reply, Request
from leto_sim.runs.clients import ClientGroup
from leto_sim.systems.servers.checks.reply_checker import ACKNOWLEDGED_SURVIVES
from leto_sim.systems.servers.clients.redis_client import (
    ClientBehaviour,
    ClientRequest,
    is_moved,
)
from leto_sim.systems.servers.clients.workloads import persistent_keys
from leto_sim.systems.servers.key_value_system import store_of
from leto_sim.systems.servers.operator import is_acknowledged
from leto_sim.systems.servers.sharding.ownership import ONE_OWNER, Shard
from leto_sim.systems.servers.sharding.system import ShardedSystem
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS

EVERY_SLOT_SERVED: Final = "every slot is served after faults end"
NO_FOREIGN_KEYS: Final = "a shard keeps no keys of other shards"
_FINAL_CLIENT_BEHAVIOUR: Final = ClientBehaviour(
    think_us=MS, leave_chance=0.0, hurry_chance=0.0, follows=False
)
_AS_CLUSTER_CLIENT: Final = (b"CLUSTER", b"SLOTS")  # turns off proxying for the connection
_PROBE_VALUE: Final = b"kept"


class SlotProbes(ClientGroup):
    """The client that writes and checks the probe keys."""

    def __init__(self, system: ShardedSystem) -> None:
        self._system, self._cluster, self._scenario = system, system.cluster, system.scenario

    def start(self) -> None:
        """Write the probe keys, and wait until that is done."""
        probes = [arg for key in self._probe_keys for arg in (key, _PROBE_VALUE)]
        self._execute_on_shard(self._cluster.first_shard, [(b"MSET", *probes)])

    def check(self) -> None:
        """Check that each slot has one owner, and that no other shard keeps its keys."""
        owners = self._find_owners()
        self._system.settle()
        for shard in self._cluster.shards:
            for machine in self._cluster.machines_of(shard):
                store = store_of(machine.process_and_incarnation[1])
                for key, _, _ in store.keyspace(0).freeze().entries():
                    if owners.get(slot_of(key), shard) is not shard:
                        explanation = f"{machine.name} holds {key!r}"
                        raise PropertyViolated(NO_FOREIGN_KEYS, explanation, node=machine.name)

    @property
    def _probe_keys(self) -> Sequence[bytes]:
        """One key for each slot at a shard boundary, and for each slot of the clients' keys."""
        boundary_slots = [
            split.first_slot - side for split in self._scenario.planned_splits for side in (0, 1)
        ]
        key_slots = map(slot_of, persistent_keys(self._scenario.workload))
        slots = {0, SLOT_COUNT - 1, *boundary_slots, *key_slots}
        return [_keys_by_slot()[slot] for slot in sorted(slots)]

    def _find_owners(self) -> dict[int, Shard]:
        """Return the owner of each probe key's slot, found by writing the key on every shard.

        Check that exactly one shard accepts the write, and that it still had the initial value.
        """
        writes = [(b"SET", key, _PROBE_VALUE, b"GET") for key in self._probe_keys]
        replies_by_shard = {
            shard: self._execute_on_shard(shard, writes) for shard in self._cluster.shards
        }
        owners: dict[int, Shard] = {}
        for index, slot in enumerate(map(slot_of, self._probe_keys)):
            slot_replies = {shard: replies[index] for shard, replies in replies_by_shard.items()}
            serving = [shard for shard, reply in slot_replies.items() if not is_moved(reply)]
            message = f"the shards reply to a write in slot {slot} with { {queried.name: slot_replies[queried] for queried in slot_replies} }"
            if len(serving) != 1:
                raise PropertyViolated(ONE_OWNER if serving else EVERY_SLOT_SERVED, message)
            if slot_replies[serving[0]] != _PROBE_VALUE:
                raise PropertyViolated(ACKNOWLEDGED_SURVIVES, message)
            owners[slot] = serving[0]
        return owners

    def _execute_on_shard(self, shard: Shard, requests: Sequence[Request]) -> Sequence[Reply]:
        """Send requests to a shard's leader until each is executed or redirected to another shard.

        Return the replies in the order of the requests.
        """
        own_addresses = [machine.client_address for machine in self._cluster.machines_of(shard)]
        replies: dict[int, Reply] = {}

        def on_reply(index: int, reply: Reply) -> None:
            """Keep a reply if the request was executed, or redirected to another shard."""
            is_foreign = is_moved(reply) and not any(
                f" {address}" in str(reply) for address in own_addresses
            )
            if is_foreign or is_acknowledged(reply):
                replies[index] = reply

        give_up_at = self._system.scheduler.now + self._system.progress_timeout_us
        while missing := [index for index in range(len(requests)) if index not in replies]:
            if self._system.scheduler.now > give_up_at:
                raise PropertyViolated(
                    EVERY_SLOT_SERVED, f"{shard.name} refuses {requests[missing[0]]}"
                )
            self._send_pipeline(
                shard,
                [
                    ClientRequest(requests[request_index], partial(on_reply, request_index))
                    for request_index in missing
                ],
            )
        return [replies[index] for index in range(len(requests))]

    def _send_pipeline(self, shard: Shard, requests: Sequence[ClientRequest]) -> None:
        """Send one pipeline to a shard's leader as a cluster client, and wait for the replies."""
        cluster, pipelines = self._cluster, [[ClientRequest(_AS_CLUSTER_CLIENT), *requests]]
        self._system.run_until(
            lambda: cluster.leader_of(shard) is not None, f"{shard.name} has no leader"
        )
        leader = cluster.leader_of(shard)
        assert leader is not None, "`run_until` has waited for a leader"
        address = cluster.machine_of(leader).client_address
        client = cluster.run_client(
            "last", [address], lambda: pipelines.pop() if pipelines else (), _FINAL_CLIENT_BEHAVIOUR
        )
        self._system.run_until(
            lambda: not pipelines and client.is_idle, "the final requests do not succeed"
        )
        cluster.clients.pop("last").kill()


@cache
def _keys_by_slot() -> Mapping[int, bytes]:
    """Return a key for every hash slot. A two-byte suffix produces every CRC16 value once."""
    keys = [b"probe" + suffix.to_bytes(2) for suffix in range(1 << 16)]
    return {slot_of(key): key for key in keys}
