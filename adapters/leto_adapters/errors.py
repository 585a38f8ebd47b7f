"""The error that the operator's commands and their libraries have in common."""

from collections.abc import Sequence
from typing import Final

EXIT_FAILURE: Final = 1


class Failed(Exception):
    """An error that ends a subcommand. The message is one line and suggests a remedy."""

    def __init__(self, message: str, details: Sequence[str] = ()) -> None:
        """Store the message, and any `details`, which are printed below it as a list."""
        super().__init__(message)
        self.details = details
