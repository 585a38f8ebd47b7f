"""The description of a library that embeds a node, which the server gets before its start."""

from collections.abc import Callable, Iterator, Mapping
from typing import Protocol

import attrs

from leto.raft.types import Micros
from leto.resp import Reply, Request
from leto.server.admin.condition import Condition
from leto.server.admin.store_status import InfoFields
from leto.server.wording import KEYWORD_WORDING, Wording

type LeaderHandler = Callable[[Request, Callable[[Reply], None]], None]
"""A function that gets a request, and a function that sends the reply if called in a turn."""


class EmbedderStatus(Protocol):
    """A library's additions to its node's status."""

    def info_fields(self, section: str) -> InfoFields:
        """Yield further fields for the section of INFO that has this title."""
        ...

    def conditions(self) -> Iterator[Condition]:
        """Yield further health conditions."""
        ...


@attrs.frozen(kw_only=True)
class Embedder:
    """The description of a library. A server that replaces another after a repair gets it too.

    Attributes:
        wording: The words of the node's messages.
        warnings: What is doubtful about the node's options.
        status: The library's part of INFO and of the health checks.
        check_interval_us: The time between two comparisons of the nodes' results, if not the usual.
        may_grow: Returns False for the requests that may use the reserve of a full disk.
        leader_handlers: What serves `Program.send_to_leader` while this node leads, by the first
            word of the request.
    """

    wording: Wording = KEYWORD_WORDING
    warnings: tuple[Condition, ...] = ()
    status: EmbedderStatus | None = None
    check_interval_us: Micros | None = None
    may_grow: Callable[[Request], bool] | None = None
    leader_handlers: Mapping[bytes, LeaderHandler] = attrs.field(factory=dict)
