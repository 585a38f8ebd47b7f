"""Evidence for state machines that should be equal: where they differ, and a likely cause."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from leto_sim.world.result import Evidence

_BYTES_BEFORE_DIFFERENCE: Final = 12
_HEADER_BYTES: Final = 12  # a pickle has its size among them
_EXCERPT_BYTES: Final = 44  # so that an excerpt of text fits on one line of a report


class Replica(NamedTuple):
    """One of the two state machines in a comparison."""

    name: str
    content: bytes | None  # its snapshot or digest; None if that was not recorded
    was_restored: bool = False  # from a snapshot, since its node started


def first_difference(ours: bytes, theirs: bytes) -> int:
    """Return the offset of the first byte that differs, or else the shorter length."""
    shared_length = min(len(ours), len(theirs))
    offsets = (offset for offset in range(shared_length) if ours[offset] != theirs[offset])
    return next(offsets, shared_length)


def difference_to_show(ours: bytes, theirs: bytes) -> int:
    """Return the offset of the first difference that is not just the size in a header."""
    offset = first_difference(ours, theirs)
    if offset >= _HEADER_BYTES or len(ours) == len(theirs):
        return offset
    later = _HEADER_BYTES + first_difference(ours[_HEADER_BYTES:], theirs[_HEADER_BYTES:])
    return later if later > _HEADER_BYTES else offset


def describe_divergence(later: Replica, earlier: Replica) -> Evidence:
    """Show where two replicas' contents differ, and point to snapshots if one was restored."""
    if earlier.name == later.name:
        earlier = earlier._replace(name=f"{earlier.name} earlier")
    lines = list(format_excerpts(later, earlier))
    if restored := [replica.name for replica in (later, earlier) if replica.was_restored]:
        lines += (
            f"{' and '.join(restored)} had restored a snapshot. Check that snapshot() and",
            "restore() preserve all the state that apply() uses, including its order.",
        )
    return Evidence(lines=tuple(lines))


def format_excerpts(later: Replica, earlier: Replica) -> Iterator[str]:
    """Yield aligned excerpts of both contents around their first difference, if they have one."""
    if later.content is None or earlier.content is None or later.content == earlier.content:
        return
    offset = difference_to_show(later.content, earlier.content)
    is_first = offset == first_difference(later.content, earlier.content)
    start = max(0, offset - _BYTES_BEFORE_DIFFERENCE)
    end = start + _EXCERPT_BYTES
    name_width = max(len(later.name), len(earlier.name))
    yield f"The states {'first differ' if is_first else 'differ in size, and'} at byte {offset}:"
    for name, content in ((later.name, later.content), (earlier.name, earlier.content)):
        excerpt = f"{'…' if start else ''}{content[start:end]!r}{'…' if content[end:] else ''}"
        yield f"  {name:<{name_width}}  {excerpt}"
