"""The ways in which one shard may deviate from the shared users, functions and settings.

A *local change* is a change of functions or settings that had to run in this shard, because it
shared a transaction or a session with keys. It is numbered, and stays in force until the owner has
merged it. If local changes of several shards conflict, the one that the owner merges last wins.

An *override* is an operator's change of a user or setting in one shard. It never reaches the other
shards, and ends when the same user or setting is changed for all shards.

A shard keeps the last shared version as its *base*. Its own tables are the base, plus the local
changes, plus the overrides. So a local change needs no special request: it is found by comparing.

Invariants:
    1. The owner merges each local change at most once.
    2. Adopting a version undoes only those local changes that it reports as merged.
    3. Adopting a version never brings back a user whom an override has deleted.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

import attrs

USER: Final = "user"
LIBRARY: Final = "library"
SETTING: Final = "setting"

Item: TypeAlias = tuple[str, bytes]
"""One of `USER`, `LIBRARY` and `SETTING`, with a name."""

Contents: TypeAlias = dict[Item, bytes]
"""The users, libraries and settings of a shard."""


class LocalChange(NamedTuple):
    """The new value of an item, or None if it was deleted, and the number of that change."""

    number: int
    value: bytes | None


def with_values(contents: Contents, values: Mapping[Item, bytes | None]) -> Contents:
    """Return a copy of `contents` in which these items are replaced, or deleted if None."""
    return {item: value for item, value in {**contents, **values}.items() if value is not None}


@attrs.define
class Deviations:
    """The local changes and overrides of one shard.

    Attributes:
        shard_id: The shard, or 0 if its command level is too low for deviations.
        change_count: The number of the latest local change.
        changes: The local changes that the owner is not known to have merged.
        overrides: The overridden items with their values; None for a deleted one.
    """

    shard_id: int = 0
    change_count: int = 0
    changes: dict[Item, LocalChange] = attrs.Factory(dict)
    overrides: dict[Item, bytes | None] = attrs.Factory(dict)

    def apply_to(self, base: Contents) -> Contents:
        """Return the contents that the shard has if its base is `base`."""
        return with_values(base, {**self.changes_after(0), **self.overrides})

    def changes_after(self, number: int) -> dict[Item, bytes | None]:
        """Return the values of the local changes that have a higher number."""
        return {
            item: change.value for item, change in self.changes.items() if change.number > number
        }

    def end_overrides(self, items: Iterable[Item]) -> None:
        """End the overrides of those of `items` that have one."""
        for item in list(items):
            self.overrides.pop(item, None)

    def end_replaced_overrides(self, contents: Contents) -> None:
        """End the overrides whose items a command has changed again."""
        self.end_overrides(
            item for item, value in self.overrides.items() if contents.get(item) != value
        )

    def record_changes(self, base: Contents, contents: Contents) -> None:
        """Number the changes that commands have made to `contents` since the last call.

        Users are left out. A restored shard may create the default user from `-requirepass`, which
        must not replace the cluster's password.
        """
        expected = self.apply_to(base)
        for item in sorted({*expected, *contents}):
            if item[0] != USER and contents.get(item) != expected.get(item):
                self.change_count += 1
                self.changes[item] = LocalChange(self.change_count, contents.get(item))

    def rebase(self, old_base: Contents, new_base: Contents, merged_count: int) -> None:
        """Drop what a new base supersedes, which contains the first `merged_count` changes."""
        self.changes = {
            item: change for item, change in self.changes.items() if change.number > merged_count
        }
        # The user may have changed before the deletion, while this shard was out of date.
        self.end_overrides(
            item
            for item, value in self.overrides.items()
            if old_base.get(item) != new_base.get(item)
            and (value is not None or item not in new_base)
        )

    def to_json(self) -> list[object]:
        """Return a value for `json.dumps`, with each byte as one character."""
        return [
            self.shard_id,
            self.change_count,
            [
                [kind, _to_text(name), change.number, _to_text(change.value)]
                for (kind, name), change in sorted(self.changes.items())
            ],
            [
                [kind, _to_text(name), _to_text(value)]
                for (kind, name), value in sorted(self.overrides.items())
            ],
        ]

    @classmethod
    def from_json(cls, fields: list[Any]) -> Deviations:
        """Convert the result of `to_json` back.

        Raises:
            ValueError, TypeError, AttributeError: It is malformed.
        """
        shard_id, change_count, changes, overrides = fields[:4]
        return cls(
            int(shard_id),
            int(change_count),
            {
                _to_item(kind, name): LocalChange(int(number), _to_bytes(value))
                for kind, name, number, value in changes
            },
            {_to_item(kind, name): _to_bytes(value) for kind, name, value in overrides},
        )


def _to_text(value: bytes | None) -> str | None:
    return None if value is None else value.decode("latin-1")


def _to_bytes(text: str | None) -> bytes | None:
    return None if text is None else text.encode("latin-1")


def _to_item(kind: str, name: str) -> Item:
    if kind not in (USER, LIBRARY, SETTING):
        raise ValueError(kind)
    return kind, name.encode("latin-1")
