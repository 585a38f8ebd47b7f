"""The functions with which flow control tells the requests of a state machine apart."""

from collections.abc import Callable
from typing import Final

import attrs

from leto.resp import ErrorReply, Request


@attrs.frozen(kw_only=True)
class RequestKinds:
    """The classification of one state machine's requests.

    Attributes:
        describe: Returns a name by which an operator can recognize a slow request.
        kind_of: Returns a name that requests of a similar cost share.
        data_bytes_of: Returns the size of the stored data that a write may have to go through.
        runaway_error_for: Returns the error for a read that might never end, such as a script, and
            None for other reads.
    """

    describe: Callable[[Request], str]
    kind_of: Callable[[Request], str]
    data_bytes_of: Callable[[Request], int]
    runaway_error_for: Callable[[Request], ErrorReply | None]


OPAQUE_REQUESTS: Final = RequestKinds(
    describe=lambda _request: "a command",
    kind_of=lambda _request: "",
    data_bytes_of=lambda _request: 0,
    runaway_error_for=lambda _request: None,
)
"""The requests of a program's own state machine, which all look alike to the log."""
