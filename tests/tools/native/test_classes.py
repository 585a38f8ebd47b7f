"""Classes of attrs, written out for the compiler, are what they were."""

import sys
from pathlib import Path
from types import ModuleType

import attrs
import pytest

from tools.native import fields
from tools.native.classes import NotTranslated, define_truth, expand_classes

SOURCE = '''
"""A module as Leto's are."""

import copy
from collections import deque

import attrs


def upper(text: str) -> str:
    return text.upper()


@attrs.frozen(kw_only=True)
class Value:
    """Two fields, one of them with a default."""

    index: int
    name: str = attrs.field(default="a", converter=upper)

    @property
    def twice(self) -> int:
        return 2 * self.index


@attrs.define(unsafe_hash=True)
class Place:
    term: int
    index: int = attrs.field(default=1, validator=attrs.validators.ge(1))


@attrs.define
class Queue:
    """What changes."""

    size: int
    _waiting: deque[int] = attrs.field(factory=deque[int])
    longest: int = attrs.field(init=False, eq=False, repr=False)

    def __attrs_post_init__(self) -> None:
        self.longest = self.size


@attrs.define(eq=False)
class Link:
    peer: str


PLACE = Place(2)


class Corner(Place):
    pass
'''


def run(name, source):
    module = ModuleType(name)
    exec(compile(source, name, "exec"), vars(module))
    return module


@pytest.fixture(name="written")
def written_fixture(monkeypatch):
    monkeypatch.setitem(sys.modules, "leto.native_fields", fields)
    monkeypatch.setattr("leto.native_fields", fields, raising=False)
    return run("written", expand_classes(SOURCE, allows_subclasses=True))


@pytest.fixture(name="plain")
def plain_fixture():
    return run("plain", SOURCE)


CALLS = (
    "Value.__match_args__, Place.__match_args__, Queue.__match_args__",
    "Value.__doc__, Queue.__doc__",
    "copy.copy(Queue(3, deque([1])))",
    "copy.deepcopy(Value(index=1)) == Value(index=1)",
    "copy.copy(PLACE).term",
    "Value(index=1)",
    "Value(index=1, name='b')",
    "Value(index=3).twice",
    "Value(index=1) == Value(index=1, name='A')",
    "Value(index=1) == Value(index=2)",
    "Value(index=1) == 1",
    "hash(Value(index=1)) == hash(Value(index=1))",
    "Place(1, 2)",
    "Place(1) == PLACE",
    "{Place(1): 3}[Place(1)]",
    "Queue(3)",
    "Queue(3, deque([1]))",
    "Queue(3).longest",
    "Queue(3) == Queue(3, waiting=deque())",
    "Link('a') == Link('a')",
    "Corner(1), Corner(1) == Place(1), Place(1) == Corner(1), Corner(1) == Corner(1)",
    "attrs.evolve(Value(index=1), index=2)",
    "[field.name for field in attrs.fields(Queue)]",
    "attrs.fields(Value).name.default",
    "attrs.inspect(Value).is_frozen, attrs.inspect(Queue).is_frozen",
)


@pytest.mark.parametrize("call", CALLS)
def test_a_class_does_what_attrs_made_it_do(plain, written, call):
    expected = eval(call, vars(plain))

    found = eval(call, vars(written))

    assert repr(expected) == repr(found)


@pytest.mark.parametrize("call", ["Value(1)", "Value()", "Place(1, 0)", "Queue(1, longest=2)"])
def test_and_refuses_what_it_refused(plain, written, call):
    for module in (plain, written):
        with pytest.raises((TypeError, ValueError)):
            eval(call, vars(module))


@pytest.mark.parametrize(
    "source",
    [
        "import attrs\n@attrs.define(slots=False)\nclass A:\n    a: int\n",
        "import attrs\n@attrs.define\nclass A(B):\n    a: int\n",
        "import attrs\n@attrs.define\nclass A:\n    a: int = attrs.field(metadata={})\n",
        "import attrs\n@attrs.define\nclass A:\n    a: list = attrs.Factory(list)\n",
        (
            "import attrs\n@attrs.define\nclass A:\n    a: int = attrs.field()\n"
            "    @a.default\n    def _one(self):\n        return 1\n"
        ),
    ],
)
def test_what_is_not_understood_is_refused(source):
    with pytest.raises(NotTranslated):
        expand_classes(source)


def test_a_class_with_a_length_gets_the_same_truth_from_a_method():
    """Without `__bool__`, mypyc takes an empty value of the type `Bag | None` to be true."""
    source = "class Bag:\n    size = 0\n    def __len__(self):\n        return self.size\n"
    bag = run("bags", define_truth(source)).Bag()

    assert bag.__bool__() is False
    bag.size = 2
    assert bag.__bool__() is True


def test_a_class_keeps_its_own_truth():
    source = "class Bag:\n    def __len__(self): return 0\n    def __bool__(self): return True\n"

    assert run("bags", define_truth(source)).Bag()


def test_a_module_without_such_classes_stays_as_it_is():
    source = Path(attrs.__file__).read_text(encoding="utf-8")

    assert source == expand_classes(source)
