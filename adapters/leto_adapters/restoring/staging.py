"""The slow part of a restore, which can be done while the old cluster still serves.

A staged state is only a preview: it has no cluster id and no epoch, so no node can start from it.
The log of a key-value store or of the database is replayed into a backup. That of another program
is only verified, because the new node replays it.
"""

import time
from pathlib import Path
from typing import Final
from zlib import crc32

import attrs

from leto.archive.histories import Medium
from leto.archive.replay import replay
from leto.levels import COMMAND_LEVEL, PROGRAM_LEVELS
from leto.raft.entries import Command
from leto.server.log.entries import decode_stamp
from leto.server.log.machine import CannotApply
from leto.steps import run_to_end
from leto_adapters.archive.folders import build_backup_description
from leto_adapters.errors import Failed
from leto_adapters.restoring.bases import Base, backup_base
from leto_adapters.restoring.database import is_database, write_database_backup
from leto_adapters.restoring.new_log import level_after
from leto_adapters.restoring.point_in_time import State
from leto_adapters.restoring.reports import describe_entry
from leto_adapters.stored_files.backup_file import read_backup, write_backup

_CHUNK_BYTES: Final = 1 << 20


@attrs.frozen(kw_only=True)
class Staged:
    """A state that is ready to be installed.

    Attributes:
        state: The state.
        base: Its data, or an earlier state if the new node has to replay the entries since.
        unix_ms: The time of its last entry, or 0 if that is unknown.
        command_level: The level of its log.
        contents: The amount of its data, in words.
        notes: What the operator should know about that data.
    """

    state: State
    base: Base
    unix_ms: int
    command_level: int
    contents: str
    notes: tuple[str, ...] = ()

    def __str__(self) -> str:
        is_backup = self.state.source.medium is Medium.BACKUP
        entry = describe_entry(self.state.index, self.unix_ms, is_backup=is_backup)
        return f"{self.contents}, up to {entry}"


def stage(state: State, directory: Path) -> Staged:
    """Reproduce a state, with a file in `directory`. One that an earlier call has left is reused.

    Raises:
        Failed: The log cannot be replayed.
        OSError: A file cannot be read or written.
    """
    base = state.base
    _check_level(base, int(base.description["command_level"]))
    if not base.is_store():
        staged = _stage_program(state)
        if state.source.medium is Medium.BACKUP or not is_database(base):
            return staged
        path = _staged_path(state, directory)
        base = _reuse_or_clear(path) or write_database_backup(state, staged.unix_ms, path)
        level, contents = int(base.description["command_level"]), str(base.description["contents"])
        return attrs.evolve(staged, base=base, command_level=level, contents=contents)
    notes: tuple[str, ...] = ()
    if state.source.medium is not Medium.BACKUP:
        path = _staged_path(state, directory)
        staged_base = _reuse_or_clear(path)
        base, notes = (staged_base, ()) if staged_base else _replay_store(state, path)
    return Staged(
        state=state,
        base=base,
        unix_ms=base.unix_ms,
        command_level=int(base.description["command_level"]),
        contents=f"{base.description['keys']} keys",
        notes=notes,
    )


def _staged_path(state: State, directory: Path) -> Path:
    origin = crc32(ascii((state.source.location, state.last_command)).encode())
    return directory / f"{state.source.history_id:016x}-{state.index}-{origin:08x}.backup"


def _reuse_or_clear(path: Path) -> Base | None:
    """Return the backup at `path` if it is intact, and otherwise delete all backups beside it."""
    try:
        return backup_base(read_backup(path)[0])
    except FileNotFoundError, Failed:
        for outdated in path.parent.glob("*.backup*"):
            outdated.unlink()
        return None


def _check_level(base: Base, command_level: int) -> None:
    if command_level > max(COMMAND_LEVEL, *PROGRAM_LEVELS):
        raise Failed(
            f"{base.path} was written by a newer version of Leto: use that version to restore it"
        )


def _replay_store(state: State, path: Path) -> tuple[Base, tuple[str, ...]]:
    """Write the state of a key-value store to a backup; return it, and a note on expired keys."""
    machine = state.base.load_store()
    try:
        replay(machine, state.base.index, state.read_entries())
    except CannotApply as error:
        if isinstance(error.__cause__, MemoryError):
            raise error.__cause__ from None
        raise Failed(
            f"{state.source.location}: an entry cannot be applied ({error.__cause__!r})"
        ) from error
    _check_level(state.base, machine.command_level)
    description = build_backup_description(
        machine, state.source.cluster_id, "replay", state.index, machine.unix_ms
    )
    (backup,) = write_backup(
        path, [description], ((0, chunk) for chunk in machine.snapshot(_CHUNK_BYTES))
    )
    key_count = machine.key_count
    run_to_end(machine.advance_time(time.time_ns() // 1_000_000 - machine.correction_ms))
    expired_count = key_count - machine.key_count
    note = f"{expired_count} of the {key_count} restored keys have expired in the meantime, and will be deleted"
    return backup_base(backup), (note,) if expired_count else ()


def _stage_program(state: State) -> Staged:
    """Read the entries that a program's node will replay, for their time and their level."""
    base, known = state.base, state.last_command
    level, unix_ms = int(base.description["command_level"]), known.unix_ms
    for entry in state.read_entries():
        level = level_after(entry, level)
        if isinstance(entry.payload, Command) and (stamp_ms := decode_stamp(entry.payload.data)):
            unix_ms = stamp_ms + state.correction_ms
    _check_level(base, level)
    kind = "a database" if is_database(base) else "a program's data"
    contents = f"{base.measure_bytes()} bytes of {kind}"
    if state.index > base.index:
        contents += (
            f" and {state.index - base.index} entries, which the program replays when it starts"
        )
    return Staged(state=state, base=base, unix_ms=unix_ms, command_level=level, contents=contents)
