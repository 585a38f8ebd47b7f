"""The error that the operator's commands and their libraries have in common."""

from typing import Final

EXIT_FAILURE: Final = 1


class Failed(Exception):
    """An error that ends a subcommand. The message is one line and suggests a remedy."""
