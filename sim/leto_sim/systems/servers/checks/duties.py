"""Checks that the background duties of a healed cluster get done, under the run's own settings.

No client waits for such a duty, so one that never runs would break no other rule. Repairs and the
deletion of another shard's keys are part of `ServerSystem.settle`.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from leto.kv import KeyValueMachine
from leto.levels import EFFECTS_LEVEL
from leto.wal import segment_number
from leto_sim.systems.servers.checks.bounds import obsolete_files
from leto_sim.systems.servers.checks.eviction import is_evictable
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.system import ServerSystem
from leto_sim.world.exemptions import Exemption
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND, format_duration

EVICTS: Final = "keys are evicted until the data fits into maxmemory"
EXPIRED_IS_GONE: Final = "expired keys are deleted even in an idle cluster"
COMPACTS: Final = "the log is compacted when it has reached its limit"
SWITCHES_TO_EFFECTS: Final = "a log of calls switches to effects once all hosts are upgraded"
_TIMEOUT_US: Final = 15 * SECOND
_POLL_INTERVAL_US: Final = 20 * MS
_POLLS_PER_WRITE: Final = 10
_EXPIRY_HORIZON_MS: Final = 250  # later expiry times are not worth waiting for


def await_eviction(system: ServerSystem) -> None:
    """Run until each node's data fits into `maxmemory`, or has no key that may be evicted."""

    def find_backlog(machine: ServerMachine) -> str:
        store = _store_of(machine)
        limit = b"" if store is None else store.settings.get(b"maxmemory", b"")
        if store is None or not limit.isdigit() or not 0 < int(limit) < store.memory_bytes:
            return ""
        evictable = [
            key
            for db_index, keyspace in store.keyspaces()
            for key in keyspace
            if keyspace.get(key) is not None and is_evictable(store, db_index, key)
        ]
        excess = f"has {store.memory_bytes} bytes of data with maxmemory {int(limit)}"
        return f"{excess}, and could evict {evictable}" if evictable else ""

    _await_duty(system, EVICTS, find_backlog)


def await_expiry(system: ServerSystem) -> None:
    """Run until no node has a key or a field that is about to expire. No client may write."""
    horizons_ms: dict[str, int] = {}

    def find_backlog(machine: ServerMachine) -> str:
        store, node = _store_of(machine), machine.incarnation
        if store is None or node is None or (expiry_ms := store.next_expiry_ms) is None:
            return ""
        horizon_ms = node.server.status.log_clock.unix_time_ms() + _EXPIRY_HORIZON_MS
        is_due = expiry_ms <= min(horizon_ms, horizons_ms.setdefault(machine.name, horizon_ms))
        return f"still stores data that expires at {expiry_ms}" if is_due else ""

    _await_duty(system, EXPIRED_IS_GONE, find_backlog)


def await_effects(system: ServerSystem) -> None:
    """Run until the log of an object holds effects, unless a host has not been upgraded.

    No program may call: the switch needs every host's digests, and under load one may lag for ever.
    """

    def find_backlog(machine: ServerMachine) -> str:
        level = (
            machine.incarnation.server.status.machine.command_level if machine.incarnation else 0
        )
        return f"is at command level {level}" if level < EFFECTS_LEVEL else ""

    if all(machine.newest_level >= EFFECTS_LEVEL for machine in system.cluster.machines):
        _await_duty(system, SWITCHES_TO_EFFECTS, find_backlog)


def await_compaction(system: ServerSystem, write: Callable[[], None]) -> None:
    """Run until each node's disk has no more of its present log than the settings allow.

    A node that has postponed a snapshot takes it after a later entry, which `write` must add to
    the log of each shard. The timeout does not include the pauses that the settings require
    between the chunks of two snapshots: the one that a node may be writing already, and the next.
    If these pauses alone exceed it, the data may outgrow each snapshot, so the node is excused.

    The obsolete files are awaited afterwards, with a timeout of their own, because they include
    the snapshot that a node may have begun by then.
    """
    config, limits = system.scenario.config, system.scenario.limits
    applied_indexes: dict[str, int] = {}
    first_files: dict[str, list[str]] = {}

    def find_old_entries(machine: ServerMachine) -> str:
        assert machine.incarnation is not None
        applied_index = machine.incarnation.status.last_applied
        applied_index = min(applied_index, applied_indexes.setdefault(machine.name, applied_index))
        kept_count = applied_index - machine.disk.durable_state.log.before_log.index
        has_limit = not config.snapshot_amplification_max  # which depends on the snapshot's size
        if has_limit and kept_count >= config.snapshot_after_entries + config.trailing_entries:
            return f"keeps {kept_count} entries up to entry {applied_index} in its log"
        return ""

    def find_old_files(machine: ServerMachine) -> str:
        files = [*obsolete_files(machine)]
        files = [name for name in first_files.setdefault(machine.name, files) if name in files]
        return f"keeps the obsolete files {', '.join(files)}" if files else ""

    def pauses_us(machine: ServerMachine) -> int:
        files = [file for file in machine.directory.listing() if segment_number(file.name) is None]
        snapshot_bytes = max((file.size_bytes for file in files), default=0)
        return (
            2 * (snapshot_bytes // limits.snapshot_chunk_bytes) * limits.snapshot_chunk_interval_us
        )

    def unless_excused(find_backlog: Callable[[ServerMachine], str], machine: ServerMachine) -> str:
        if machine.incarnation is None or not machine.has_started or machine.needs_repair:
            return ""
        backlog = find_backlog(machine)
        if backlog and pauses_us(machine) > _TIMEOUT_US:
            system.journal.count_exemption(Exemption.SNAPSHOT_PACED_SLOWLY)
            return ""
        return backlog

    for find_backlog in (find_old_entries, find_old_files):
        _await_duty(system, COMPACTS, partial(unless_excused, find_backlog), write, pauses_us)


def _await_duty(
    system: ServerSystem,
    rule: str,
    find_backlog: Callable[[ServerMachine], str],
    write: Callable[[], None] = lambda: None,
    extra_time_us: Callable[[ServerMachine], int] = lambda _machine: 0,
) -> None:
    """Run until each node has had no backlog at some moment; fail the run on a timeout."""
    machines, poll_count = list(system.cluster.machines), 0
    began_at = system.scheduler.now
    while machines := [machine for machine in machines if find_backlog(machine)]:
        elapsed_us = system.scheduler.now - began_at
        for machine in machines if elapsed_us > _TIMEOUT_US else ():
            if elapsed_us > _TIMEOUT_US + extra_time_us(machine):
                name, backlog = machine.name, find_backlog(machine)
                explanation = (
                    f"after {format_duration(elapsed_us)} without faults, {name} {backlog}"
                )
                raise PropertyViolated(rule, explanation, node=name)
        poll_count += 1
        if not poll_count % _POLLS_PER_WRITE:
            write()
        system.run_for(_POLL_INTERVAL_US)


def _store_of(machine: ServerMachine) -> KeyValueMachine | None:
    """Return the key-value store of a machine's server, if it has one that is loaded."""
    status = machine.incarnation and machine.incarnation.server.status
    return None if not status or status.is_loading else status.store
