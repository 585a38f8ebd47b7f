"""No unbounded plain dict serves as a queue.

A dict searches for its first key past all that were deleted. That loop is in C and allocates
nothing, so the counts of the other tests miss it.
"""

import re
from pathlib import Path

import pytest

import leto

pytestmark = [pytest.mark.extended, pytest.mark.plain]

BOUNDED = {"_functions"}  # a cache of compiled scripts


def test_each_attribute_whose_first_item_is_taken_is_an_ordered_dict():
    root, plain = Path(leto.__file__).parent, set()
    for path in [*root.glob("kv/**/*.py"), *root.glob("server/keys/*.py")]:
        source = path.read_text("utf-8")
        names = re.findall(r"next\(iter\(self\.(\w+)", source)
        plain |= {name for name in names if f"{name}: OrderedDict" not in source}

    assert plain == BOUNDED
