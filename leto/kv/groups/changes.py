"""The requests of the log that change the table of groups, and the place where a group keeps its table.

    DATABASE 0 GROUPS DIVIDE us first-slot rows   the slots from that one on belong to a new group
    DATABASE 0 GROUPS BEGIN us                    the first command in the log of the new group
    DATABASE 0 GROUPS LEARN us rows               news from other groups, or new nodes of this one
    DATABASE 0 GROUPS SWEEP from to               delete the keys of other groups in these shards
    DATABASE 0 GROUPS RESTORED us unix-ms         the first command in the log of a restored group

Responsible for writing and for applying these requests. The table is in a database that clients cannot select, so snapshots,
backups and comparisons include it. While there is one group, that database is empty.

Invariants:
    1. Whether this group executes a request follows from the log before the request, and from nothing else.
    2. From a division until the end of the sweep, the keys of other groups are still there, and no client sees them.
    3. The sweep begins only when the new group has a majority. Until then, an operator can cancel the division.
"""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.kv.groups.table import Group, GroupTable, decode_groups, encode_groups
from leto.kv.storage.databases import GROUPS, Databases
from leto.kv.storage.keyspace import SHARD_COUNT
from leto.log_words import internal
from leto.resp import Request

CHANGE_GROUPS: Final = b"GROUPS"
DIVIDE: Final = b"DIVIDE"
BEGIN: Final = b"BEGIN"
_LEARN: Final = b"LEARN"
_SWEEP: Final = b"SWEEP"
_RESTORED: Final = b"RESTORED"

# The keys in the database `GROUPS`.
_US: Final = b"us"
_ROWS: Final = b"rows"
_AWAITED: Final = b"awaited"  # the first slot of the new group, until the sweep begins
_SWEPT: Final = b"swept"  # the number of shards without keys of other groups, until the sweep ends


def divide(us: int, first_slot: int, rows: Iterable[Group]) -> Request:
    """Give the slots from `first_slot` on to the group that `rows` have there."""
    return internal(CHANGE_GROUPS, DIVIDE, b"%d" % us, b"%d" % first_slot, encode_groups(rows))


def begin_group(us: int) -> Request:
    """From here on, the log belongs to this new group."""
    return internal(CHANGE_GROUPS, BEGIN, b"%d" % us)


def learn(us: int, rows: Iterable[Group]) -> Request:
    """Merge these rows into the table."""
    return internal(CHANGE_GROUPS, _LEARN, b"%d" % us, encode_groups(rows))


def sweep(shards: range) -> Request:
    """Delete the keys of other groups in these shards."""
    return internal(CHANGE_GROUPS, _SWEEP, b"%d" % shards.start, b"%d" % shards.stop)


def ends_sweep(words: Request) -> bool:
    """Whether a request, without its first word, is the last part of a sweep."""
    return words[0] == _SWEEP and int(words[2]) == SHARD_COUNT


def restored(us: int, unix_ms: int) -> Request:
    """From here on, the log belongs to a group that was restored from a backup at that time."""
    return internal(CHANGE_GROUPS, _RESTORED, b"%d" % us, b"%d" % unix_ms)


class StoredGroups:
    """The table of groups in a machine's databases."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases

    @property
    def awaited_slot(self) -> int | None:
        """The first slot of the new group, while that group is not known to have a majority."""
        return self._number(_AWAITED)

    @property
    def swept_shards(self) -> int | None:
        """How many shards are free of other groups' keys; None if all are."""
        return self._number(_SWEPT)

    def read(self) -> GroupTable | None:
        """Read the table, and hide the keys of other groups; None while there is one group."""
        us = self._number(_US)
        table = None if us is None else GroupTable(_rows_in(self._text(_ROWS)), us)
        is_swept = self.swept_shards is None
        self._databases.show_only(None if table is None or is_swept else table.owns_key)
        return table

    def change(self, table: GroupTable | None, words: Request) -> None:
        """Apply a request, without its first word."""
        name, number = words[0], int(words[1])
        if name == _SWEEP:
            self._sweep(range(number, int(words[2])))
            return
        rows = () if table is None else table.rows
        if name in {DIVIDE, _LEARN}:
            rows += _rows_in(words[-1])
        elif name == _RESTORED and table is not None:
            rows = tuple([_restored(row, table, number, int(words[2])) for row in rows])
        if not rows:
            return  # the backup of a cluster that has never divided
        changed, stored = GroupTable(rows, number), self._databases[GROUPS]
        stored.put(_US, words[1])
        stored.put(_ROWS, encode_groups(changed.rows))
        if changed.own is None:
            # A restored group has replaced this one, whose keys the operator may want.
            stored.remove(_SWEPT)
        elif table is None or changed.own_slots != table.own_slots:
            stored.put(_SWEPT, b"0")
        awaited = self.awaited_slot
        if name == DIVIDE:
            stored.put(_AWAITED, words[2])
        elif awaited is not None and (name != _LEARN or awaited in changed.own_slots):
            stored.remove(_AWAITED)

    def _sweep(self, shards: range) -> None:
        if shards.start != self.swept_shards:
            return  # an earlier leader has written the same request
        stored = self._databases[GROUPS]
        stored.remove(_AWAITED)
        for keyspace in self._databases:
            keyspace.remove_hidden(shards)
        if shards.stop < SHARD_COUNT:
            stored.put(_SWEPT, b"%d" % shards.stop)
        else:
            stored.remove(_SWEPT)

    def _text(self, key: bytes) -> bytes:
        stored = self._databases.used(GROUPS)
        return (stored.string(key) if stored is not None else None) or b""

    def _number(self, key: bytes) -> int | None:
        text = self._text(key)
        return int(text) if text else None


def _rows_in(data: bytes) -> tuple[Group, ...]:
    rows = decode_groups(data)
    assert rows is not None, "only nodes write rows into the log"
    return rows


def _restored(row: Group, table: GroupTable, us: int, unix_ms: int) -> Group:
    """A row without nodes: a backup that is restored for a test must not disturb the groups that serve."""
    if row.group_id != table.us:
        return attrs.evolve(row, nodes=(), founders=())
    return Group(first_slot=row.first_slot, group_id=us, born_ms=max(unix_ms, row.born_ms + 1))
