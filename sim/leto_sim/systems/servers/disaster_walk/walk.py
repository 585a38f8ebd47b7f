"""The disaster walk: splits, lost disks and shards, backups, and an operator who makes mistakes.

The operator sends RAFT MEET, SERVE, RECOVER and SPLIT CANCEL to any node, with any address. After
each such step, gossip gets four seconds to settle, and links are cut for at most a second. In the
end, the operator repairs the cluster as the manual says, and every key must be served.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from re import compile as pattern
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.kv.sharding.changes import HeldSlots
from leto.kv.sharding.shard_map import Shard
from leto.kv.sharding.slots import SLOT_COUNT
from leto.resp import OK, ErrorReply, Reply
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.systems.servers.disaster_walk.datacenter import (
    Datacenter,
    DatacenterMachine,
    Snapshot,
)
from leto_sim.systems.servers.disaster_walk.production import KEYS, PossibleValues, Production
from leto_sim.world.exemptions import Exemption
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND

REPAIR_SUCCEEDS: Final = "the documented recovery procedure restores every slot"
_SETTLE_US: Final = 4 * SECOND  # an election, and gossip with each of three nodes
_RETRY_US: Final = SECOND
_ATTEMPTS_MAX: Final = 30
_MACHINES_MAX: Final = 12
_CUT_COUNT: Final = 3
_CUT_DELAYS_US: Final = (20 * MS, 2 * SECOND)  # a step often sends its command at once
_OUTAGE_WAITS_US: Final = (0, 2 * SECOND, 12 * SECOND)  # a silence must last ten seconds
_OUTAGES_MAX: Final = 4
_SLOW_LOAD_US: Final = 25 * SECOND
_SPLIT_SLOTS: Final = (3_301, 11_298, 15_495)  # at and next to the slots of the keys
_SUGGESTED_OPTION: Final = pattern(r"REPLACE \d+-\d+")


@attrs.frozen
class _Backup:
    """The backup of one shard, and the values that the model allowed when it was taken."""

    snapshot: Snapshot
    slots: range
    values: PossibleValues


def _empty_backup() -> _Backup:
    """Return what `leto restore --empty` restores."""
    content = b"".join(KeyValueMachine().snapshot())
    snapshot = Snapshot(content=content, index=1, command_level=1, store_id=0)
    return _Backup(snapshot, range(SLOT_COUNT), dict.fromkeys(KEYS, (None,)))


class DisasterWalk(Walk):
    """A walk in which whole shards are lost, and restored from any backup."""

    level = "disaster-walk"
    main_checks = ("only the keys of a lost shard are rolled back",)
    step_counts = (8, 16, 24)
    node_counts = (1, 1, 1, 3)  # of the first two shards
    limit_choices = {"has_other_cluster": (None, None, 1)}  # noqa: RUF012 - a class variable
    _production: Production

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        """Create a datacenter without machines. The only backup so far is the empty one."""
        super().__init__(scenario, system, traced=traced)
        self._datacenter = Datacenter(scenario.seed, self.scheduler, self.journal)
        self._backups = [_empty_backup()]
        self._cuts_end_at = 0

    def start(self) -> None:
        """Form a cluster, write its keys, back it up, and split it."""
        rng, leader = Random(self.scenario.seed), self._bootstrap()
        self._production = Production(self._datacenter, leader.shard_id)
        self._add_members(leader, self.scenario.nodes - 1)
        self._use_keys(rng)
        self.back_up(rng)
        self._split(leader, rng.choice(_SPLIT_SLOTS), self.scenario.nodes)
        if self.scenario.option("has_other_cluster"):
            self._split(self._bootstrap(), rng.choice(_SPLIT_SLOTS), 1)

    def _settle(self) -> None:
        """Run long enough for an election and gossip, then update the model of production."""
        self._datacenter.run_for(_SETTLE_US)
        self._production.update()

    def _wait_until_cuts_end(self) -> None:
        """Run until all planned cuts of links are over, so that gossip reaches every node.

        The clients wait for this when a new cluster, empty or restored, serves at the address of a
        lost node. As the manual says, the other shards send clients there until they reach it.
        """
        self._datacenter.run_for(max(0, self._cuts_end_at - self.scheduler.now))

    def _bootstrap(self) -> DatacenterMachine:
        """Start a new cluster of one node."""
        machine = self._datacenter.add_machine()
        self._datacenter.start(machine)
        self._datacenter.run_until(lambda: machine.is_leader, _SETTLE_US)
        return machine

    def _add_members(self, leader: DatacenterMachine, count: int) -> Sequence[DatacenterMachine]:
        """Start new nodes that join the leader's shard."""
        machines = [self._datacenter.add_machine(leader.address) for _ in range(count)]
        for machine in machines:
            self._datacenter.start(machine)
            self._datacenter.run_for(200 * MS)
        return machines

    def _split(
        self,
        leader: DatacenterMachine,
        first_slot: int,
        node_count: int,
        *,
        loses_new_nodes: bool = False,
    ) -> None:
        """Split new nodes off the leader's shard. They may be lost before their shard serves."""
        machines, datacenter = self._add_members(leader, node_count), self._datacenter
        for machine in machines:
            datacenter.execute(leader.address, f"RAFT ROLE {machine.name} LEARNER")

        def must_lose_nodes() -> bool:
            """Return whether the new nodes are to be lost, and the split has reached that point."""
            store = leader.store
            return loses_new_nodes and bool(store and store.stored_shard_map.pending_split_slot)

        names = " ".join(machine.name for machine in machines)
        command = f"RAFT SPLIT {first_slot} {names}"
        datacenter.execute(leader.address, command, give_up_if=must_lose_nodes)
        for machine in machines if must_lose_nodes() else ():
            machine.wipe()
        self._settle()

    def _listed_addresses(self, *, only_own_shard: bool = False) -> Sequence[str]:
        """Return the addresses in the shard maps of the running production nodes.

        With `only_own_shard`, these are the addresses of the shards that have a running node.
        """
        return [
            node.address
            for machine in self._production.running
            for shard in (machine.shard_map.shards if machine.shard_map else ())
            if not only_own_shard or shard.shard_id == machine.shard_id
            for node in shard.nodes
        ]

    def _is_served_unfenced(self, machine: DatacenterMachine) -> bool:
        """Return whether a restored node has the address of a member of a running shard.

        The other shards only stop a node at the address of a shard that no longer answers.
        """
        is_restored = machine.shard_id in self._production.restored_values
        if is_restored and machine.address in self._listed_addresses(only_own_shard=True):
            self.journal.count_exemption(Exemption.RESTORED_BESIDE_LIVE_SHARD)
            return True
        return False

    def _choose_shard(self, rng: Random) -> Sequence[DatacenterMachine]:
        """Return the machines of a random production shard that still has some."""
        return self._datacenter.machines_of(rng.choice(self._production.machines).shard_id)

    # --- Normal operation ---

    def take(self, step: Step, rng: Random) -> None:
        """Perform the step's action, and then let the clients use the keys."""
        super().take(step, rng)
        self._use_keys(rng)

    def _use_keys(self, rng: Random) -> None:
        """Read and write each key, through any node that the production cluster lists."""
        production, listed_addresses = self._production, self._listed_addresses()
        entry_points = [
            machine
            for machine in self._datacenter.running
            if machine in production.running
            # A restored shard may serve before RAFT MEET, but an empty cluster must not.
            or (
                machine.address in listed_addresses
                and machine.shard_map is None
                and not self._is_served_unfenced(machine)
            )
        ]
        for key in KEYS if entry_points else ():
            production.read(rng.choice(entry_points), key)
            if rng.randrange(2):
                production.write(rng.choice(entry_points), key)
            else:
                production.write_in_session(rng.choice(entry_points), key, rng)

    @action(share=0.9, weight=1.5)
    def back_up(self, _rng: Random) -> None:
        """Save each production shard that has a leader."""
        for machine in self._production.running:
            store, view, shard_map = machine.store, machine.view, machine.shard_map
            if store is not None and view is not None and machine.is_leader:
                snapshot = Snapshot(
                    content=b"".join(store.snapshot()),
                    index=view.raft.last_applied,
                    command_level=store.command_level,
                    store_id=store.stored_shard_map.store_id or machine.shard_id,
                )
                slots = range(SLOT_COUNT) if shard_map is None else shard_map.own_slots
                self._backups.append(_Backup(snapshot, slots, {**self._production.possible_values}))

    @action(share=0.5, weight=0.7)
    def split(self, rng: Random) -> None:
        """Split a shard while all nodes run, and sometimes lose the new node at once."""
        production = self._production
        leaders = [machine for machine in production.running if machine.is_leader]
        is_healthy = leaders and production.running == production.machines
        if is_healthy and len(self._datacenter.machines) < _MACHINES_MAX:
            first_slot, loses_new_nodes = rng.choice(_SPLIT_SLOTS), not rng.randrange(3)
            self._split(rng.choice(leaders), first_slot, 1, loses_new_nodes=loses_new_nodes)

    # --- Disasters ---

    @action(share=0.8, weight=1.5)
    def stop_shard(self, rng: Random) -> None:
        """Stop all nodes of a shard. Their disks stay."""
        for machine in self._choose_shard(rng):
            machine.stop()

    @action(share=0.7, weight=1.5)
    def restart_shard(self, rng: Random) -> None:
        """Start a stopped shard, which may have been replaced meanwhile, and read from it at once.

        A replaced shard must not serve its old values, provided that it remembers a running
        production node (a witness), from which it can learn of the replacement. The witnesses are
        often paused briefly, so that they answer late. A replaced shard is stopped again
        afterwards.
        """
        production, datacenter = self._production, self._datacenter
        stopped_machines = [
            candidate
            for candidate in datacenter.machines
            if candidate.shard_id and candidate.server is None
        ]
        if not stopped_machines:
            return
        replaced_machines = [
            candidate
            for candidate in stopped_machines
            if candidate.shard_id in production.replaced_ids
        ]
        shard_id = rng.choice(
            rng.choice((stopped_machines, replaced_machines or stopped_machines))
        ).shard_id
        machines, witnesses = datacenter.machines_of(shard_id), production.running
        for machine in machines:
            datacenter.start(machine)
        for process in [witness.process for witness in witnesses] if rng.randrange(3) else ():
            if process is not None:
                process.pause()
                self.scheduler.after(SECOND, process.resume)
        is_replaced = shard_id in production.replaced_ids
        for key in KEYS * 10:
            machine = rng.choice(machines)
            if _remembers_any(machine, witnesses) if is_replaced else machine in production.running:
                production.read(machine, key, follows_redirects=False)
            datacenter.run_for(10 * MS)
        for machine in machines if is_replaced else ():
            machine.stop()
        self._settle()

    @action(share=0.8)
    def lose_disks(self, rng: Random) -> None:
        """Wipe some or all disks of a shard. The nodes may start again, with empty disks."""
        machines = self._choose_shard(rng)
        victims = rng.sample(machines, rng.choice((rng.randint(1, len(machines)), len(machines))))
        if len(victims) == len(self._production.machines):
            return  # nothing would be left to meet
        join = ",".join(machine.address for machine in machines) if len(machines) > 1 else None
        for machine in victims:
            machine.wipe()
            machine.join = join
        if rng.randrange(2):
            for machine in victims:
                self._datacenter.start(machine)
            self._wait_until_cuts_end()
        self._settle()

    @action(share=0.5, weight=2)
    def disturb_network(self, rng: Random) -> None:
        """Cut a node or a shard off several times during the next steps, each time briefly.

        A shard that stays unreachable is rightly taken for lost, which `stop_shard` covers.
        """

        def cut() -> None:
            machine = rng.choice(self._datacenter.machines)
            side = rng.choice(([machine], self._datacenter.machines_of(machine.shard_id)))
            self._datacenter.cut_links(side, rng.randrange(SECOND), resets=bool(rng.randrange(2)))

        for number in range(_CUT_COUNT):
            delay_us = number * _SETTLE_US + rng.randrange(rng.choice(_CUT_DELAYS_US))
            self.scheduler.after(delay_us, cut)
            self._cuts_end_at = max(self._cuts_end_at, self.scheduler.now + delay_us + SECOND)

    # --- The operator ---

    @action(share=0.9, weight=2)
    def restore(self, rng: Random) -> None:
        """Restore a random backup, on a new machine or on that of a lost node.

        The options are those of `leto restore`: a range of the backup's slots (`--slots`), the
        shard that owns one slot (`--slot`), or the whole backup (None).
        """
        datacenter, backup = self._datacenter, rng.choice(self._backups)
        empty_machines = [machine for machine in datacenter.machines if not machine.shard_id]
        if not empty_machines and len(datacenter.machines) >= _MACHINES_MAX:
            return
        slots = backup.slots
        slot_boundaries = [
            slots.start,
            *[slot for slot in _SPLIT_SLOTS if slot in slots[1:]],
            slots.stop,
        ]
        slot_options: list[HeldSlots | None] = [
            HeldSlots(range(*sorted(rng.sample(slot_boundaries, 2))))
        ]
        slot_options.append(
            HeldSlots(slots, rng.choice(slots)) if len(slots) == SLOT_COUNT else None
        )
        machine = rng.choice(empty_machines) if empty_machines else datacenter.add_machine()
        self._restore(machine, backup, rng.choice(slot_options))

    def _restore(
        self, machine: DatacenterMachine, backup: _Backup, held_slots: HeldSlots | None
    ) -> None:
        """Restore a backup on a machine, and record which values its new shard contains."""
        self._datacenter.restore(machine, backup.snapshot, held_slots)
        if held_slots is None and machine.address in self._listed_addresses():
            self._wait_until_cuts_end()
        self._settle()
        self._production.restored_values[machine.shard_id] = backup.values

    def _restore_newest_backup(self, shard: Shard) -> DatacenterMachine:
        """Restore the slots of a production shard on a new machine, and return that machine."""
        slots, machine = self._production.shard_map.slots_of(shard), self._datacenter.add_machine()
        covering_backups = [
            backup
            for backup in self._backups
            if slots[0] in backup.slots and slots[-1] in backup.slots
        ]
        self._restore(machine, covering_backups[-1], HeldSlots(slots))
        return machine

    @action(share=0.8, weight=1.5)
    def replace_shard(self, rng: Random) -> None:
        """Replace a random shard by its newest backup, although it may be only stopped, or alive.

        As the manual says for a lost shard, restore its slots and send RAFT MEET to the new node.
        Often a stopped shard then comes back.
        """
        production, datacenter = self._production, self._datacenter
        if production.running and len(datacenter.machines) < _MACHINES_MAX:
            shard = rng.choice(production.shard_map.shards)
            old_machines = datacenter.machines_of(shard.shard_id)
            if rng.randrange(2) and any(
                running_machine not in old_machines for running_machine in production.running
            ):
                for old_machine in old_machines:
                    old_machine.stop()
            machine = self._restore_newest_backup(shard)
            datacenter.run_for(
                rng.choice((0, 2, 2)) * _SETTLE_US
            )  # a shard counts as alive for 10 s
            self._meet(machine, rng.choice(production.running).address)
            self._settle()
            if rng.randrange(2):
                self.restart_shard(rng)

    @action(share=0.5, weight=1.5)
    def replace_shard_in_outage(self, rng: Random) -> None:
        """Try to replace a shard that stops, starts or loads, while the others restart or pause."""
        production, datacenter = self._production, self._datacenter
        shard = rng.choice(production.shard_map.shards)
        targets = datacenter.machines_of(shard.shard_id)
        survivors = [machine for machine in production.machines if machine not in targets]
        if not (targets and survivors) or len(datacenter.machines) >= _MACHINES_MAX:
            return
        copy = self._restore_newest_backup(shard)
        self._wait_until_cuts_end()
        for _ in range(_OUTAGES_MAX):
            for machine in (*targets, *survivors):
                datacenter.start(machine)
            datacenter.run_for(2 * _SETTLE_US)
            self._run_outage(targets, survivors, rng)
            reply = self._meet(copy, rng.choice(survivors).address)
            if "is still running" not in str(reply):  # it may have come before an election
                datacenter.run_for(_RETRY_US)
                self._meet(copy, rng.choice(survivors).address)
            datacenter.run_until(lambda: not any(map(_is_loading, targets)), _SLOW_LOAD_US)
            self._settle()
            if shard.shard_id in production.replaced_ids:
                return

    def _run_outage(
        self,
        targets: Sequence[DatacenterMachine],
        survivors: Sequence[DatacenterMachine],
        rng: Random,
    ) -> None:
        """Disturb both sides in any order, with random waits. In the end, the survivors run."""
        for _ in range(rng.choice((1, 1, 2))):
            changes = [
                partial(rng.choice((_stop, _stop, self._restart, self._load_slowly)), targets),
                partial(rng.choice((self._restart, _pause, _resume)), survivors),
            ]
            for change in rng.sample(changes, len(changes)):
                change()
                self._datacenter.run_for(rng.choice(_OUTAGE_WAITS_US))
        _resume(survivors)

    def _restart(self, machines: Sequence[DatacenterMachine]) -> None:
        """Kill and start servers, and run until they have read their logs."""
        _stop(machines)
        for machine in machines:
            self._datacenter.start(machine)
        self._datacenter.run_until(lambda: all(each.view for each in machines), _SETTLE_US)

    def _load_slowly(self, machines: Sequence[DatacenterMachine]) -> None:
        """Restart servers, and stall their disks while they load their snapshots."""
        for machine in machines:
            self._restart([machine])
            disk_queue = None if machine.process is None else machine.process.disk_queue
            if disk_queue is not None and _is_loading(machine):
                disk_queue.stall(_SLOW_LOAD_US)

    def _meet(self, machine: DatacenterMachine, arguments: str) -> Reply:
        """Send RAFT MEET to a machine, and tell the model unless it is certainly rejected."""
        reply = self._datacenter.execute(machine.address, f"RAFT MEET {arguments}")
        if "nothing was changed" not in str(reply):
            self._production.answering.on_meet()
        return reply

    @action(share=0.9, weight=3)
    def meet(self, rng: Random) -> None:
        """Send RAFT MEET to any leader with any address, and follow its advice to add REPLACE."""
        running = self._datacenter.running
        leaders = [machine for machine in running if machine.is_leader]
        if leaders:
            leader, address = rng.choice(leaders), rng.choice(running).address
            reply = self._meet(leader, address)
            if isinstance(reply, ErrorReply) and (
                option := _SUGGESTED_OPTION.search(reply.message)
            ):
                self._meet(leader, f"{address} {option.group()}")
            self._settle()

    @action(share=0.4)
    def serve_or_cancel(self, rng: Random) -> None:
        """Send RAFT SERVE or RAFT SPLIT CANCEL to any node."""
        if running := self._datacenter.running:
            command = rng.choice(("RAFT SERVE", "RAFT SPLIT CANCEL"))
            self._datacenter.execute(rng.choice(running).address, command)
            self._settle()

    @action(share=0.4)
    def recover(self, rng: Random) -> None:
        """Send RAFT RECOVER to a production node, naming the members whose disks are lost."""
        if running := self._production.running:
            self._recover(rng.choice(running))
            self._settle()

    def _recover(self, survivor: DatacenterMachine) -> None:
        """Send RAFT RECOVER to `survivor` if some members of its shard have lost their disks.

        Unless that is rejected, the shard's keys may return to older values.
        """
        view, shard = survivor.view, self._production.shard_map.find_shard(survivor.shard_id)
        if view is None or shard is None:
            return
        intact_names = [machine.name for machine in self._datacenter.machines_of(shard.shard_id)]
        members = view.raft.possible_members.values()
        if lost_names := [member.name for member in members if member.name not in intact_names]:
            command = f"RAFT RECOVER LOST {' '.join(lost_names)}"
            if "nothing was changed" not in str(
                self._datacenter.execute(survivor.address, command)
            ):
                self._production.allow_older_values(shard)

    # --- The final repair ---

    def finish(self) -> None:
        """Start what is stopped, recover or replace what is lost, and use every key everywhere."""
        production, datacenter = self._production, self._datacenter
        for machine in production.machines:
            datacenter.start(machine)
        self._settle()
        self._repeat_until_true(self._repair_next_shard, "the cluster cannot be repaired")
        self._settle()
        for machine in production.running:
            for key in KEYS:
                self._repeat_until_true(
                    lambda: production.read(machine, key) and production.write(machine, key),  # noqa: B023 - called at once
                    f"{machine.name} does not serve the key {key}",
                )

    def _repair_next_shard(self) -> bool:
        """Take one step towards a leader for every shard; return True if none is needed."""
        production = self._production
        production.update()
        for shard in production.shard_map.shards:
            machines = self._datacenter.machines_of(shard.shard_id)
            if machines and not any(machine.is_leader for machine in machines):
                for survivor in machines:
                    self._recover(survivor)
                return False
        for shard in production.shard_map.shards:
            if not self._datacenter.machines_of(shard.shard_id):
                self._replace(shard)
                return False
        return True

    def _replace(self, lost_shard: Shard) -> None:
        """Cancel the split that created a lost shard, or else restore its newest backup."""
        production, datacenter = self._production, self._datacenter
        for machine in production.running:
            if machine.is_leader and datacenter.execute(machine.address, "RAFT SPLIT CANCEL") == OK:
                return
        machine = self._restore_newest_backup(lost_shard)
        address = production.running[0].address
        self._repeat_until_true(lambda: self._meet(machine, address) == OK, "RAFT MEET is rejected")
        # Until gossip has reached the other shards, the lost one seems to need another replacement.
        self._wait_until_cuts_end()
        self._settle()

    def _repeat_until_true(self, attempt: Callable[[], bool], failure_message: str) -> None:
        """Call `attempt` at intervals until it succeeds; fail the test if it never does."""
        for _ in range(_ATTEMPTS_MAX):
            if attempt():
                return
            self._datacenter.run_for(_RETRY_US)
        raise PropertyViolated(REPAIR_SUCCEEDS, failure_message)


def _stop(machines: Sequence[DatacenterMachine]) -> None:
    for machine in machines:
        machine.stop()


def _pause(machines: Sequence[DatacenterMachine]) -> None:
    for machine in machines:
        if machine.process is not None:
            machine.process.pause()


def _resume(machines: Sequence[DatacenterMachine]) -> None:
    for machine in machines:
        if machine.process is not None:
            machine.process.resume()


def _is_loading(machine: DatacenterMachine) -> bool:
    return machine.view is not None and machine.view.storage.is_restoring


def _remembers_any(machine: DatacenterMachine, witnesses: Sequence[DatacenterMachine]) -> bool:
    """Return whether a node's shard map lists one of `witnesses`, in its present shard."""
    shards = machine.shard_map.shards if machine.shard_map is not None else ()
    listed = [(shard.shard_id, node.address) for shard in shards for node in shard.nodes]
    return any((witness.shard_id, witness.address) in listed for witness in witnesses)
