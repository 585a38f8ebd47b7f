"""The changes of a command as plain data. They are stored in logs, so this format never changes.

The *effects* of a call are a JSON object with one *change* for the path of each changed field:

    ["=", content]                    a new value, or a new collection as one chunk of a snapshot
    ["+", content]                    the same for a key that a dict does not have yet
    ["d", [key, ...], [[key, change], ...], order]
                                      a dict loses these keys, and then has these entries changed or
                                      appended. `order` is empty, or lists its entries in their new
                                      order, as ranges `[start, stop]` of their positions. Any
                                      entries after the highest `stop` stay last
    ["l", step, ...]                  the steps that change a list, one after the other
    ["s", step, ...]                  the same for a set, a sorted set or a sorted list

The steps of a list:

    ["splice", position, [removed, ...], [added, ...]]    a removed collection is null
    ["edit", position, change]                            of an inner collection
    ["push", position, added]         a heap's new last element rises to `position`
    ["pop", position, removed]        a heap loses its root; its last element sinks to `position`

The steps of a set:

    ["add", element, position]
    ["remove", element, position]     both positions are null if the set is not sorted

Removed elements are logged, so that a version which has a set instead of a list can follow. Heap
steps have positions, so that applying them calls no comparison of the program.

A value always appears whole: its constructor may change between versions, so that no position
inside it is reliable. The log compresses the effects; see `leto.server.program.effects.deltas`.

A change states what it expects: a removed or changed key exists, and an added key or element of a
set does not. So a version whose types merge or alter them notices that it cannot follow.
"""

from typing import Any, Final, NamedTuple, TypeAlias

from leto.replicated.schema.model import Plain

Change: TypeAlias = list[Any]
Step: TypeAlias = list[Any]
Effects: TypeAlias = dict[str, Change]

REPLACE: Final = "="
INSERT: Final = "+"
DICT: Final = "d"
LIST: Final = "l"
SET: Final = "s"

SPLICE: Final = "splice"
EDIT: Final = "edit"
PUSH: Final = "push"
POP: Final = "pop"

ADD: Final = "add"
REMOVE: Final = "remove"


class Splice(NamedTuple):
    """A step that replaces a range of a list."""

    kind: str
    position: int
    removed: list[Plain]
    added: list[Plain]


class Edit(NamedTuple):
    """A step that changes a collection inside a list."""

    kind: str
    position: int
    change: Change


class HeapStep(NamedTuple):
    """A step of the kind `PUSH` or `POP`."""

    kind: str
    position: int
    element: Plain


class SetStep(NamedTuple):
    """A step of the kind `ADD` or `REMOVE`."""

    kind: str
    element: Plain
    position: int | None


NamedStep: TypeAlias = Splice | Edit | HeapStep | SetStep

_STEP_CLASSES: Final[dict[str, type[NamedStep]]] = {
    SPLICE: Splice,
    EDIT: Edit,
    PUSH: HeapStep,
    POP: HeapStep,
    ADD: SetStep,
    REMOVE: SetStep,
}


def steps_of(change: Change) -> list[NamedStep]:
    """Return the steps of a change of the kind `LIST` or `SET`, with names for their parts."""
    # The classes' own constructors take twice as long.
    return [tuple.__new__(_STEP_CLASSES[step[0]], step) for step in change[1:]]
