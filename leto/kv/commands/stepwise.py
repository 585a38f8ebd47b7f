"""Helpers for commands that process many elements, and therefore run in steps.

A write may be applied between two steps of a read. These helpers protect the values that the
command has already fetched, so that such a write changes a copy.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from leto.kv.storage.keyspace import Keyspace
from leto.resp import IncrementalAggregate, Reply
from leto.steps import ELEMENTS_AT_ONCE, Element, Incremental, Result, Steps, iter_chunks, run_steps

_WORK_PER_ELEMENT: Final = 20  # work units for each element that a command processes


def run_stepwise(
    keyspace: Keyspace, steps: Steps[Result], count: int
) -> Result | Incremental[Result]:
    """Run steps that process `count` elements, or return an `Incremental` if that is many."""
    keyspace.charge_work(_WORK_PER_ELEMENT * count)
    if count <= ELEMENTS_AT_ONCE:
        return run_steps(steps)
    keyspace.protect_values()
    return Incremental(steps)


def build_reply(
    keyspace: Keyspace,
    elements: Iterable[Element],
    count: int,
    make_reply: Callable[[tuple[Element, ...]], Reply],
) -> Reply | Incremental[Reply]:
    """Build a reply from `count` elements with `make_reply`, in steps if there are many."""
    if count <= ELEMENTS_AT_ONCE:
        keyspace.charge_work(_WORK_PER_ELEMENT * count)
        return make_reply(tuple(elements))
    return build_reply_from_parts(keyspace, iter_chunks(iter(elements)), count, make_reply)


def build_reply_from_parts(
    keyspace: Keyspace,
    parts: Iterator[list[Element]],
    count: int,
    make_reply: Callable[[tuple[Element, ...]], Reply],
) -> Reply | Incremental[Reply]:
    """Build a reply from the elements of all parts with `make_reply`, in steps if needed.

    Each part is the output of one step, and may be empty. `count` is the number of elements that
    must be examined to produce all parts.
    """
    keyspace.charge_work(_WORK_PER_ELEMENT * count)
    join_steps = _join_parts(parts, make_reply)
    if count <= ELEMENTS_AT_ONCE:
        return run_steps(join_steps)
    keyspace.protect_values()
    # Use `map`, because mypyc would evaluate a generator expression eagerly. The empty first part
    # determines the type of the reply if there are no other parts.
    return IncrementalAggregate(map(make_reply, chain(((),), map(tuple, parts))), join_steps)


def _join_parts(
    parts: Iterator[list[Element]], make_reply: Callable[[tuple[Element, ...]], Reply]
) -> Steps[Reply]:
    """Collect the elements of all parts, one part in each step, and build a reply from them."""
    elements: list[Element] = []
    for part in parts:
        elements += part
        yield
    return make_reply(tuple(elements))
