"""Each idiom in `idioms.toml` behaves as in plain Python, is clearly refused, or is reported."""

import copy
import dataclasses
import textwrap
import tomllib
import typing
from collections import deque
from collections.abc import Set as AbstractSet
from datetime import datetime
from decimal import Decimal
from pathlib import Path

import pytest
from pydantic import BaseModel
from sortedcontainers import SortedList

from leto.replicated import NotPlain, ReadOnly, encode_call
from leto_sim import MachineBroken, check_machine
from tests.support.programs import EffectsLog, load, restored

pytestmark = pytest.mark.extended

IDIOMS = tomllib.loads(Path(__file__).with_name("idioms.toml").read_text())
CALLS = range(9)
PRELUDE = """
import bisect, contextlib, enum, functools, itertools, json, logging, math, operator
import pickle, pprint, random, typing
from collections import ChainMap, Counter, OrderedDict, defaultdict
from dataclasses import asdict
from datetime import timedelta
from zoneinfo import ZoneInfo
from pydantic import Field
@dataclass(frozen=True, order=True)
class Point:
    n: int
@record
class Post:
    n: int
    tags: list[str] = field(default_factory=list)
@dataclass
class Cell:
    n: int = 0
@record
class Box:
    cells: list[Cell] = field(default_factory=list)
    by: dict[int, Cell] = field(default_factory=dict)
class Model(BaseModel, frozen=True):
    n: int
    tags: list[str] = []
    meta: dict[str, Any] = {}
@attrs.frozen
class Note:
    n: int
    tags: list[str] = attrs.Factory(list)
class State(Enum):
    NEW = 1
class Options(TypedDict, total=False):
    n: int
    tags: list[str]
class Pair(NamedTuple):
    n: int
    tags: list[str]
class Oops(Exception):
    def __init__(self, what):
        super().__init__(f"oops {what}")
        self.what = what
"""


def define(idiom, bases="Machine, effects=True", decorator="@command"):
    """Return the idiom's class, in a module of its own."""
    return load(f"""{PRELUDE}{idiom.get("module", "")}
class App({bases}):
{textwrap.indent(idiom["fields"], " " * 4)}
    {decorator}
    def run(self, i: int) -> Any:
{textwrap.indent(idiom["body"], " " * 8)}""")["App"]


def describe(value):
    """Return a value in a form that is equal for the classes of different modules."""
    if isinstance(value, Exception):
        return type(value).__name__, str(value)
    if isinstance(value, BaseModel) or dataclasses.is_dataclass(value):
        names = getattr(type(value), "model_fields", None) or value.__dataclass_fields__
        return type(value).__name__, [describe(getattr(value, name)) for name in names]
    if isinstance(value, AbstractSet):
        return sorted(map(repr, value))
    if isinstance(value, dict | list | tuple | deque | SortedList):
        return list(map(describe, value.items() if isinstance(value, dict) else value))
    if type(value) in (int, float, Decimal):
        return value
    return value.isoformat() if isinstance(value, datetime) else repr(value)


def fields_of(app):
    return {name: describe(getattr(app, name)) for name in type(app).__annotations__}


def run_in_python(idiom):
    app, outcomes = define(idiom, bases="", decorator="")(), []
    for name, annotation in type(app).__annotations__.items():
        default = getattr(app, name) if hasattr(app, name) else typing.get_origin(annotation)()
        setattr(app, name, copy.deepcopy(default))
    for i in CALLS:
        before = copy.deepcopy(vars(app))
        try:
            outcomes.append(describe(app.run(i)))
        except Exception as error:  # noqa: BLE001 - it is the outcome
            outcomes.append(describe(error))
            vars(app).update(before)
    return outcomes, fields_of(app)


def run_replicated(idiom, caught=Exception):
    cls = define(idiom)
    log, outcomes = EffectsLog(cls(), cls()), []
    for i in CALLS:
        log.leader = log.nodes[i > 3]
        try:
            outcomes.append(describe(log.call("run", i)))
        except caught as error:
            outcomes.append(describe(error))
    return outcomes, [*log.nodes, restored(cls(), log.leader.snapshot(1 << 20))]


def for_each(kind):
    return pytest.mark.parametrize("idiom", IDIOMS[kind].values(), ids=IDIOMS[kind])


@for_each("equal")
def test_an_idiom_behaves_as_in_python(idiom):
    expected_outcomes, expected_fields = run_in_python(idiom)

    outcomes, nodes = run_replicated(idiom)

    assert "NameError" not in str(expected_outcomes)
    assert expected_outcomes == outcomes
    assert [expected_fields] * 3 == [fields_of(node.machine) for node in nodes]
    assert {} == nodes[0].effects.losses


@for_each("refused")
def test_an_idiom_is_refused(idiom):
    with pytest.raises((NotPlain, ReadOnly, AttributeError), match=idiom["error"]):
        run_replicated(idiom, caught=())


@for_each("reported")
@pytest.mark.filterwarnings("error::UserWarning")
def test_an_idiom_is_reported(idiom):
    calls = [encode_call("run", [i], {}) for i in CALLS]

    with pytest.raises((UserWarning, MachineBroken), match=idiom["report"]):
        check_machine(define(idiom), calls, seeds=(), examples=6)
    _, [leader, *_] = run_replicated(idiom)

    assert idiom.get("warns_about", "") == " ".join(leader.effects.losses)
