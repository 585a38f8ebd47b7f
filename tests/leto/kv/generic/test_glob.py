import re

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from leto.kv import KeyValueMachine
from leto.kv.errors import PATTERN_TOO_LONG
from leto.kv.generic.glob import PATTERN_BYTES_MAX, compile_glob


def fits(pattern, key):
    return compile_glob(pattern).matches(key)


@pytest.mark.parametrize(
    "pattern, fitting, others",
    [
        (b"", [b""], [b"a"]),
        (b"key", [b"key"], [b"", b"ke", b"keys", b"KEY"]),
        (b"*", [b"a", b"\r\n\xff"], [b""]),
        (b"**", [b"a"], [b""]),
        (b"k*", [b"k", b"key"], [b"", b"ak"]),
        (b"*y", [b"y", b"key"], [b"", b"yk"]),
        (b"k*y", [b"ky", b"key", b"kyy"], [b"k", b"y", b"kyk"]),
        (b"*a*b*", [b"ab", b"xaxbx", b"aab"], [b"ba", b"a", b"b"]),
        (b"*aab", [b"aab", b"aaab", b"aabaab"], [b"aaba", b"ab"]),
        (b"k*a**b?d", [b"kabcd", b"kaabbabxd"], [b"kabd", b"kbcd"]),
        (b"h?llo", [b"hello", b"h\nllo"], [b"hllo", b"heello"]),
        (b"h[ae]llo", [b"hello", b"hallo"], [b"hillo", b"hllo"]),
        (b"h[^e]llo", [b"hallo", b"h^llo"], [b"hello"]),
        (b"h[a-c]llo", [b"hallo", b"hcllo"], [b"hdllo", b"h-llo"]),
        (b"h[c-a]llo", [b"hallo", b"hcllo"], [b"hdllo"]),
        (b"[]-a]", [], [b"]", b"a"]),
        (b"[a-]", [b"a", b"]", b"^"], [b"-", b"b"]),
        (b"[-a]", [b"a", b"-"], [b"b"]),
        (b"[a-", [b"a", b"-"], [b"b"]),
        (b"[]", [], [b"", b"]", b"a"]),
        (b"[^]", [b"]", b"a"], [b""]),
        (b"[ab", [b"a", b"b"], [b"", b"c"]),
        (b"[\\]a]", [b"]", b"a"], [b"\\"]),
        (b"[\\", [b"\\"], [b"a"]),
        (b"[&&--||~~]", [b"&", b"-", b"|", b"~"], [b"a"]),
        (b"\\*", [b"*"], [b"a", b"\\*"]),
        (b"\\?\\[", [b"?["], []),
        (b"a\\", [b"a\\"], [b"a"]),
        (b".+", [b".+"], [b"aa"]),
        (b"\xff?", [b"\xff\xfe"], [b"\xfe\xff"]),
    ],
)
def test_a_pattern_fits_the_keys_it_describes(pattern, fitting, others):
    assert [True] * len(fitting) == [fits(pattern, key) for key in fitting]
    assert [False] * len(others) == [fits(pattern, key) for key in others]


@given(
    st.lists(st.sampled_from([b"*", b"?", b"a", b"b"])).map(b"".join),
    st.lists(st.sampled_from([b"a", b"b"])).map(b"".join),
)
def test_taking_the_first_match_behind_a_star_loses_nothing(pattern, key):
    assume(key or not pattern)  # Redis's own rule for the empty key
    backtracking = pattern.replace(b"*", b".*").replace(b"?", b".")

    assert (re.fullmatch(backtracking, key) is not None) == fits(pattern, key)


def test_matching_is_linear_in_the_key_however_long_the_pattern_is():
    """A matcher that retries the pattern at each position would make billions of comparisons."""
    pattern = b"*" + b"?" * 4_000 + b"b*"

    assert not fits(pattern, b"a" * 500_000)
    assert fits(pattern, b"a" * 4_000 + b"b")


def test_no_pattern_takes_exponential_time():
    """With backtracking this would outlive any test run."""
    assert not fits(b"*a" * 40 + b"*b", b"a" * 400)


@given(st.binary(), st.binary())
def test_no_pattern_raises(pattern, key):
    assert fits(pattern, key) in {True, False}


@pytest.mark.parametrize("line", ["KEYS {}", "SCAN 0 MATCH {}", "HSCAN hash 0 MATCH {}"])
def test_a_pattern_that_takes_long_to_compile_is_refused(line):
    machine = KeyValueMachine()
    machine.apply((b"HSET", b"hash", b"a", b"b"), 0)
    classes = "[^a]" * (PATTERN_BYTES_MAX // 4)

    assert PATTERN_TOO_LONG == machine.read(tuple(line.format(f"{classes}?").encode().split()), 0)
    assert PATTERN_TOO_LONG != machine.read(tuple(line.format(classes).encode().split()), 0)
