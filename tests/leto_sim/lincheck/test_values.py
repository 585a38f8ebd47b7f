"""Descriptions are the same for equal values, and differ for others, or say that they cannot."""

import hashlib
import io
import itertools
import sqlite3
import threading
from collections import OrderedDict, UserString
from contextlib import closing
from dataclasses import dataclass, field
from decimal import Decimal
from http import HTTPStatus
from types import MappingProxyType
from weakref import WeakValueDictionary

import pytest

from leto_sim.lincheck.values import describe


class Box:
    __module__ = "logging_store"

    def __init__(self, content):
        self.content = content


class Terse(Box):  # noqa: PLW1641
    def __eq__(self, other):
        return self.content == other.content

    def __repr__(self):
        return "<Terse>"


@dataclass
class Cached:
    hits: int = field(compare=False)


def row(number):
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        return db.execute("select ?", [number]).fetchone()


@pytest.mark.parametrize(
    "wrap",
    [
        row,
        Box,
        Terse,
        UserString,
        itertools.count,
        lambda n: 2**80 + n,
        lambda n: {"items": iter([n])},
        lambda n: io.StringIO(str(n)),
        lambda n: WeakValueDictionary({n: Box}),
        lambda n: OrderedDict.fromkeys([n, 3 - n]).keys(),
    ],
)
def test_values_differ_by_their_content(wrap):
    one, same, other = (describe(wrap(number), consumes=True) for number in (1, 1, 2))

    assert one.key == same.key != other.key
    assert one.text != other.text


@pytest.mark.parametrize(
    "one, other",
    [
        ([1, True, Decimal("0.50"), HTTPStatus.OK], [1.0, 1, 0.5, 200]),
        ({1: 0, 2: 0}.items(), {2: 0, 1: 0}.items()),
        (MappingProxyType({1: b"a", 2: 0}), {2: 0, 1: bytearray(b"a")}),
        (Cached(1), Cached(2)),
    ],
)
def test_equal_values_have_one_key(one, other):
    assert describe(one).key == describe(other).key


@pytest.mark.parametrize("value", [hashlib.sha256(), threading.Event(), iter([1])])
def test_content_that_cannot_be_read_is_named(value):
    assert (type(value).__name__,) == describe([Box(value)], consumes=True).opaque_types
