"""Corruption of a server's synced files, and the check that the server detects it."""

from random import Random
from typing import Final, Protocol

import attrs

from leto.raft.status import Status
from leto.server.log.repair.state import DAMAGED_PREFIX, REPLACING_FILE
from leto.wal import SegmentReader, has_file, segment_number, snapshot_name
from leto.wal.recovery import is_wal_or_snapshot_file
from leto_sim.faults import DiskDamage
from leto_sim.systems.servers.checks.server_log import DurableLog
from leto_sim.systems.servers.disk import SECTOR_BYTES, SimulatedDirectory, SimulatedFile
from leto_sim.world.result import PropertyViolated

NO_DAMAGE_RESTORED: Final = "corrupt data is never loaded"


@attrs.frozen(eq=False)
class InjectedDamage:
    """A record of bytes that the nemesis has corrupted in a file."""

    name: str
    file: SimulatedFile
    offset: int
    damaged_bytes: bytes
    incarnation: int  # the server incarnation during which it was injected

    def is_present_in(self, directory: SimulatedDirectory) -> bool:
        """Return whether the corrupted bytes are still in a durable file of the directory."""
        if directory.durable_files.get(self.name) is not self.file:
            return False
        return (
            self.file.synced_content(self.offset)[: len(self.damaged_bytes)] == self.damaged_bytes
        )

    def __str__(self) -> str:
        return f"{len(self.damaged_bytes)} bytes of {self.name} at offset {self.offset}"


@attrs.define(eq=False)
class InjectedDeletion:
    """A record of a file that the nemesis has deleted.

    A running server can use it until it exits, as with an open file. So the file stays in the
    simulated directory until the next start.
    """

    file: SimulatedFile
    is_missing: bool = False  # it was removed at a start, and no Raft node has started since

    def is_present_in(self, directory: SimulatedDirectory) -> bool:
        """Return whether the deletion still affects the machine.

        That is so while the file is still in the directory, awaiting its removal at the next start,
        and after that removal until a Raft node has started without it.
        """
        return self.is_missing or bool(directory.names_of(self.file))

    def remove_file_before_start(self, directory: SimulatedDirectory) -> None:
        """Remove the file before a server starts, unless the previous server has deleted it."""
        if directory.names_of(self.file):
            directory.remove_durably(self.file)
            self.is_missing = True


class DamageableMachine(Protocol):
    """The parts of a simulated machine that are needed to corrupt its files."""

    name: str
    directory: SimulatedDirectory
    disk: DurableLog
    damages: list[InjectedDamage]
    deletions: list[InjectedDeletion]
    incarnation_count: int

    @property
    def has_started(self) -> bool: ...


def inject_damage(
    damage: DiskDamage, machine: DamageableMachine, rng: Random
) -> InjectedDamage | None:
    """Corrupt a random part of a file whose integrity the server must verify at startup.

    `FLIPPED` inverts one bit, `MISDIRECTED` overwrites a sector with one from a random file, and
    any other damage zeroes a sector. Return None if there is no such file, the chosen file is
    already damaged, or no byte would change.
    """
    files, candidates = machine.directory.durable_files, _damageable_files(machine)
    if not candidates:
        return None
    # Prefer the last candidate, which is the snapshot or the newest segment.
    name, size_bytes = rng.choice((candidates[-1], rng.choice(candidates)))
    file, content = files[name], files[name].synced_content()
    if damage is DiskDamage.FLIPPED:
        offset = rng.randrange(size_bytes)
        new_bytes = bytes([content[offset] ^ 1 << rng.randrange(8)])
    else:
        offset = SECTOR_BYTES * rng.randrange(-(-size_bytes // SECTOR_BYTES))
        damaged_length = min(SECTOR_BYTES, size_bytes - offset)
        source_content = (
            files[rng.choice(sorted(files))].synced_content()
            if damage is DiskDamage.MISDIRECTED
            else b""
        )
        source_offset = SECTOR_BYTES * rng.randrange(-(-len(source_content) // SECTOR_BYTES) or 1)
        new_bytes = source_content[source_offset : source_offset + damaged_length].ljust(
            damaged_length, b"\0"
        )
    is_already_damaged = any(earlier.file is file for earlier in machine.damages)
    if is_already_damaged or content[offset : offset + len(new_bytes)] == new_bytes:
        return None
    file.damage(offset, new_bytes)
    machine.damages.append(InjectedDamage(name, file, offset, new_bytes, machine.incarnation_count))
    return machine.damages[-1]


def inject_deletion(machine: DamageableMachine, rng: Random) -> InjectedDeletion | None:
    """Record the deletion of a random log segment or the snapshot, and return that record.

    The file disappears at the server's next start. Return None if there is no such file.
    """
    names = [name for name, _ in _damageable_files(machine) if is_wal_or_snapshot_file(name)]
    if not names:
        return None
    machine.deletions.append(InjectedDeletion(machine.directory.durable_files[rng.choice(names)]))
    return machine.deletions[-1]


def unfinished_repair_files(directory: SimulatedDirectory) -> list[str]:
    """Return the sorted names of the durable files that show an unfinished repair.

    They exist only while a node with damaged data is being replaced by one with a new id.
    """
    prefixes = (REPLACING_FILE, DAMAGED_PREFIX)
    return sorted(name for name in directory.durable_files if name.startswith(prefixes))


def check_damage_detected(machine: DamageableMachine, status: Status) -> None:
    """Check that a running server has not loaded a file that was damaged before it started."""
    snapshot = machine.disk.durable_state.snapshot
    has_restored = snapshot is not None and status.last_applied >= snapshot.last_included.index
    restored_file_name = (
        snapshot_name(snapshot.last_included) if snapshot is not None and has_restored else ""
    )
    for damage in machine.damages:
        was_loaded = segment_number(damage.name) is not None or damage.name == restored_file_name
        if (
            damage.incarnation < machine.incarnation_count
            and was_loaded
            and damage.is_present_in(machine.directory)
        ):
            message = f"{machine.name} has loaded corrupt data: {damage}"
            raise PropertyViolated(NO_DAMAGE_RESTORED, message, node=machine.name)


def _damageable_files(machine: DamageableMachine) -> list[tuple[str, int]]:
    """Return the name and damageable length of each file in which corruption must be detected."""
    # Exclude the frames after the last sync marker: damage there looks like a torn write.
    candidates: list[tuple[str, int]] = []
    synced_position, files = machine.disk.reader.furthest_synced, machine.directory.durable_files
    if not machine.has_started and (names := unfinished_repair_files(machine.directory)):
        # The log may be a new one, which the checkers have not read yet.
        return [(name, files[name].synced_size) for name in names if files[name].synced_size]
    for name in sorted(files):
        segment = segment_number(name)
        if segment is not None and segment <= synced_position.segment:
            reader = SegmentReader(segment)
            reader.feed(files[name].synced_content() if segment < synced_position.segment else b"")
            is_last = segment == synced_position.segment
            candidates.append((name, synced_position.offset if is_last else reader.end.offset))
    snapshot = machine.disk.durable_state.snapshot
    if (
        snapshot is not None
        and has_file(snapshot)
        and snapshot_name(snapshot.last_included) in files
    ):
        candidates.append((snapshot_name(snapshot.last_included), snapshot.size_bytes))
    return [candidate for candidate in candidates if candidate[1]]
