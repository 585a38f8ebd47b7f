"""The legend of text reports, which explains only the notation that a report uses."""

import re
from collections.abc import Sequence
from typing import Final

# Each pattern finds an example of a notation. The groups of the match fill in its explanation.
_NOTATIONS: Final = (
    (r" z?L(\d+) ", "L{0} = leader in term {0}"),
    (r" z?f\d+ ", "f = follower"),
    (r" z?n\d+ ", "n = non-voter"),
    (r" z?p\d+ ", "p = pre-candidate"),
    (r"\.\d{3} .* z?c\d+  | z?c\d+ from ", "c = candidate"),
    (r" z[Lfnpc.]\d* ", "z = paused"),
    (r" x (?: |from )", "x = down"),
    (r"\S +z?\. (?: |from )", ". = starting"),
    (r"\b(\d+)@(\d+)\b", "{0}@{1} = entry {0} of term {1}"),
    (r" (id\d+) < (id\d+) ", "{0} < {1} = {0} receives from {1}"),
    (r" t(\d+) ", "t{0} = term {0}"),
    (r" #(\d+)\b", "#{0} = request {0}"),
    (r"  \* ", "* = fault or other outside event"),
)


def explain_notation(report: str) -> Sequence[str]:
    """Return a short explanation of each notation that occurs in the text of a report."""
    return [
        explanation.format(*example.groups())
        for pattern, explanation in _NOTATIONS
        if (example := re.search(pattern, report))
    ]
