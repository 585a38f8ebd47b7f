"""Notices: reasons why a test that has passed may still hide a bug.

The pytest plugin shows them in its summary. They are not warnings there, because a warning fails a
suite that runs with `-W error`.
"""

import os
import sys
import warnings
from collections.abc import Hashable, Iterable
from typing import Final

collectors: Final[list[dict[Hashable, Iterable[str]]]] = []
"""For each running pytest session, the notices of its current test, by their source."""


def publish_notices(
    source: Hashable, notices: Iterable[str], category: type[Warning], stacklevel: int = 3
) -> None:
    """Replace the notices of `source` for the current test. Without pytest, show them at once."""
    if collectors:
        collectors[-1][source] = list(notices)
    elif sys.warnoptions or "PYTEST_CURRENT_TEST" in os.environ:  # a warning may be an error
        sys.stderr.writelines(f"leto: {text}\n" for text in notices)
    else:
        for text in notices:
            try:
                warnings.warn(text, category, stacklevel=stacklevel)
            except category:  # the program has turned warnings into errors
                sys.stderr.write(f"leto: {text}\n")
