"""The log's format for effects that repeat most of a large value, and the state that it needs.

Effects contain a changed value whole, so that every version of the program can read it. To keep
the entry small, the leader logs such effects as a *delta*: it refers to the bytes that it has last
logged for that value, the *base*. All nodes keep the same bases, also in their snapshots. A base is
never computed from the object, so no edit of a class can change what a delta expands to.

A delta is `~`, followed by a list of pieces in the encoding of `leto.replicated.encoding`:

    bytes                  these bytes of the effects
    [name, part, ...]      the next bytes of the effects, which then become the base `name`. A part
                           is bytes, or a range `[start, stop]` of the previous base of that name
    unix-ms                no bytes: all bases are deleted, at this time of the log

The leader alone decides what becomes a base, and for how long; see `delta_encoder`.
"""

from collections.abc import Iterator
from typing import Final

import attrs

from leto.replicated.encoding import from_bytes, to_bytes

DELTA_PREFIX: Final = b"~"


@attrs.define
class Bases:
    """The bases by name, their total size, and the time at which all were last deleted."""

    by_name: dict[str, bytes] = attrs.Factory(dict)
    size_bytes: int = 0
    cleared_at_ms: int = 0

    def expand(self, logged: bytes) -> bytes:
        """Return the effects that the log holds as `logged`, and update the bases."""
        if not logged.startswith(DELTA_PREFIX):
            return logged
        effects = []
        for piece in from_bytes(logged.removeprefix(DELTA_PREFIX)):
            if isinstance(piece, int):
                self.by_name, self.size_bytes, self.cleared_at_ms = {}, 0, piece
            elif isinstance(piece, bytes):
                effects.append(piece)
            else:
                name, *parts = piece
                content = b"".join(
                    part if isinstance(part, bytes) else self.by_name[name][slice(*part)]
                    for part in parts
                )
                self._store(name, content)
                effects.append(content)
        return b"".join(effects)

    def _store(self, name: str, content: bytes) -> None:
        self.size_bytes += len(content) - len(self.by_name.get(name, b""))
        self.by_name[name] = content

    def copy(self) -> Bases:
        """Return a copy that later deltas do not change."""
        return attrs.evolve(self, by_name=self.by_name.copy())

    def snapshot(self) -> Iterator[bytes]:
        """Return deltas whose expansion restores the present bases. They are encoded lazily."""
        pieces = [self.cleared_at_ms, *self.by_name.items()] if self.cleared_at_ms else []
        return (DELTA_PREFIX + to_bytes([piece]) for piece in pieces)

    def check_invariants(self) -> None:
        """Assert that the bases are counted, and that a snapshot would have them."""
        assert self.size_bytes == sum(map(len, self.by_name.values())), "the size is their total"
        assert self.cleared_at_ms or not self.by_name, "a time precedes the first base"
