"""The descriptors of nodes and clients, which the child of a fork must not keep.

A child that outlives its parent, such as a pool's worker, would keep the data directory locked, the
ports bound, and the connections open that tell others of the parent's death. So in the child,
`/dev/null` takes the place of these descriptors. Closing them would not do, because the inherited
objects may close their numbers later, which belong to other files by then.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

CLOSED: Final = -1  # as `fileno` of a socket returns it


class _Registration(NamedTuple):
    process_id: int
    descriptors_of: Callable[[Any], Iterable[int]]


class _Fork:
    parent_id = 0  # simulated processes register too, but their descriptors are not the parent's


_owners: Final = WeakKeyDictionary[object, _Registration]()


def keep_from_children[OwnerT](
    owner: OwnerT, descriptors_of: Callable[[OwnerT], Iterable[int]]
) -> None:
    """Let each child of this process give up the descriptors that `owner` has at the fork.

    `descriptors_of` may return `CLOSED` ones. It must not refer to `owner`, which is held weakly.
    """
    _owners[owner] = _Registration(os.getpid(), descriptors_of)


def descriptor_of(stream: asyncio.BaseTransport | asyncio.StreamWriter | None) -> int:
    """Return the descriptor of a connection's socket, or `CLOSED`."""
    if stream is None or stream.is_closing():
        return CLOSED
    return int(stream.get_extra_info("socket").fileno())


def _note_parent() -> None:
    _Fork.parent_id = os.getpid()


def _give_up_descriptors() -> None:
    descriptors = [
        descriptor
        for owner, registration in list(_owners.items())
        if registration.process_id == _Fork.parent_id
        for descriptor in registration.descriptors_of(owner)
        if descriptor != CLOSED
    ]
    if descriptors:
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in descriptors:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


if hasattr(os, "register_at_fork"):  # the client also runs on Windows
    os.register_at_fork(before=_note_parent, after_in_child=_give_up_descriptors)
