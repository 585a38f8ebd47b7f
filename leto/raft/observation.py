"""The hook through which a simulator watches every `Node`, whichever driver creates it.

Replacing the methods of `Node` would not do, because compiled callers do not look them up.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from leto.raft.actions import Action
from leto.raft.config import Config
from leto.raft.entries import Restored
from leto.raft.events import Event
from leto.raft.status import Status

Observer: TypeAlias = Callable[[Event, Sequence[Action] | None], None]
"""A callback for each handled event and its actions, which are None in the middle of a batch."""

type ObserverFactory = Callable[[Status, Config, Restored], Observer | None]


class Hook:
    """The holder of the function that gives each new node its observer."""

    def __init__(self) -> None:
        """Start without a `factory`. A simulator sets one, which each new node then calls."""
        self.factory: ObserverFactory | None = None

    def observe(self, status: Status, config: Config, restored: Restored) -> Observer | None:
        """Return the observer for a new node, or None if nothing watches it."""
        factory = self.factory
        return None if factory is None else factory(status, config, restored)


HOOK: Final = Hook()
