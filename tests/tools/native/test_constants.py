"""Constants are declared for the compiler, and nothing else of a module changes."""

import pytest

from tools.native.constants import declare_constants

SOURCE = '''
"""A module as Leto's are."""

from typing import Final, TypeVar

T = TypeVar("T")
SIZES: Final = (1, 2)
LONGEST = max(SIZES)
_FIRST, _SECOND = SIZES[0], SIZES[1]
Pair = tuple[int, int]
COUNTED = 0
for size in SIZES:
    COUNTED += size
'''


@pytest.mark.parametrize(
    "declared", ["LONGEST: typing.Final = max(SIZES)", "_FIRST: typing.Final = SIZES[0]"]
)
def test_what_is_bound_once_in_capitals_is_declared(declared):
    assert declared in declare_constants(SOURCE).splitlines()


@pytest.mark.parametrize("kept", ["T = TypeVar('T')", "Pair = tuple[int, int]", "COUNTED = 0"])
def test_everything_else_stays_as_it_is(kept):
    assert kept in declare_constants(SOURCE).splitlines()


def test_the_module_says_the_same():
    plain = {}
    declared = {}

    exec(SOURCE, plain)
    exec(declare_constants(SOURCE), declared)

    names = ("SIZES", "LONGEST", "_FIRST", "_SECOND", "Pair", "COUNTED")
    assert [plain[name] for name in names] == [declared[name] for name in names]
