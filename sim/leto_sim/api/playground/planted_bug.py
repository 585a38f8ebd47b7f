"""The bug that a visitor can plant: a voter does not compare the candidate's log with its own.

This removes the election restriction (§3.6.1). It does no harm until a node that lacks committed
entries wins an election. The playground ships without Leto's source text, so it cannot patch the
source as `leto-sim mutants` does. It replaces two of the core's message handlers instead.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import cast

import attrs

from leto.raft.dispatch import _HANDLER_OF
from leto.raft.messages import PreVote, RequestVote
from leto.raft.state import State
from leto.raft.types import NodeId


@contextmanager
def votes_ignore_logs() -> Iterator[None]:
    """Let every node in this process vote without comparing logs, until the block ends."""
    handlers = cast("dict[type, Callable[..., None]]", _HANDLER_OF)
    kinds: tuple[type, ...] = (PreVote, RequestVote)
    originals = {kind: handlers[kind] for kind in kinds}
    for kind, handler in originals.items():
        handlers[kind] = partial(_treat_log_as_up_to_date, handler)
    try:
        yield
    finally:
        handlers.update(originals)


def _treat_log_as_up_to_date(
    handler: Callable[..., None], state: State, sender: NodeId, request: PreVote | RequestVote
) -> None:
    """Handle a request for a vote as if the candidate's log were equal to this node's."""
    handler(state, sender, attrs.evolve(request, last=state.log.last))
