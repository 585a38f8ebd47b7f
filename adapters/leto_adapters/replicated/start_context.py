"""A warning for a node that was started inside a request.

Each body of a command gets the context variables of the node's start. If a program starts its node
at the first request, all later commands would therefore see that request's user or language.
"""

import decimal
from contextlib import suppress
from contextvars import copy_context


class StartContext:
    """The context variables that are set when this object is created."""

    def __init__(self) -> None:
        # `decimal` creates its settings for each thread, and Leto's own variables are harmless.
        self._values = {
            variable: value
            for variable, value in copy_context().items()
            if not isinstance(value, decimal.Context) and not variable.name.startswith("leto_")
        }

    def warn_if_caller_differs(self) -> None:
        """Log one warning if the caller has set one of these variables to another value."""
        for variable, value in self._values.items():
            if _differs(variable.get(value), value):
                self._values = {}
                _warn(variable.name)
                return


def _warn(variable_name: str) -> None:
    # Importing the library must not load the server.
    from leto.server.world import LogLevel  # noqa: PLC0415
    from leto_adapters import logs  # noqa: PLC0415

    logs.log(
        LogLevel.WARNING,
        "commands get the context variables of the node's start, not the caller's",
        variable=variable_name,
        remedy="start the node with contextvars.Context().run(replicate_blocking, ...),"
        " and pass the values of a request as arguments",
    )


def _differs(first: object, second: object) -> bool:
    with suppress(Exception):  # the comparison of arrays is no boolean
        return first is not second and bool(first != second)
    return True
