"""C code that reads a field directly gets copies of its elements, and other uses copy none."""

import textwrap

import pytest

from leto.replicated.effects.journal import Journal
from tests.support.programs import EffectsLog, load

PROGRAM = """
import bisect, functools, itertools, operator, random
class Order(BaseModel, frozen=True):
    notes: list[int] = []
class Page(BaseModel):
    orders: list[Order]
class Holder:
    def __init__(self, x): self.x = x
def note(x): Page(orders=x).orders[0].notes.append(1)
def same(x): return x
def descend(x, n): return descend(x, n - 1) if n else x
def note_later(x, n): return note(note_later(x, n - 1)) if n else x
def look(x, *, other=()): return len(x) + len(other)
def produce(x): yield x
cached = functools.cache(lambda app: app.x)
class App(Machine):
    x: list[Order] = [Order(), Order()]
    y: list[Order] = [Order()]
    groups: dict[int, list[Order]] = {0: [Order()]}
    book: SortedDict[int, list[Order]] = SortedDict({0: [Order()]})
    def side(self, is_first): return self.x if is_first else self.y
    def _pair(self): return 0, self.x
    @property
    def first(self): return self.x
    @staticmethod
    def size(x): return len(x)
    def note(self, x): note(x)
    @command
    def keep(self): cached(self)
    @command
    def run(self, n: int = 0):
%s
"""


def log_of(body):
    app = load(PROGRAM % textwrap.indent(body, " " * 8))["App"]
    return EffectsLog(app(), app())


@pytest.mark.parametrize(
    "body",
    [
        "Page(orders=self.x).orders[0].notes.append(1)",
        "Page.model_validate({'orders': self.x}).orders[0].notes.append(1)",
        "operator.concat([], self.x)[0].notes.append(1)",
        "list.__getitem__(self.x, 0).notes.append(1)",
        "x = self.x; y = x; note(y)",
        "x = self.x; len(x); note(self.x)",
        "note(x=self.x)",
        "note(*[self.x])",
        "self.note(self.x)",
        "note(self.y if n else self.x)",
        "note(self.x or [])",
        "note(same(self.x))",
        "note(descend(self.x, 2))",
        "note_later(self.x, 1)",
        "note(self.side(True))",
        "note(self.first)",
        "note(self._pair()[1])",
        "_, x = self._pair(); note(x)",
        "note(list(map(self.side, [True]))[0])",
        "note(getattr(self, 'x'))",
        "note(operator.attrgetter('x', 'y')(self)[0])",
        "note(vars(self)['x'])",
        "note(max(self.x, self.y, key=len))",
        "note(min([], default=self.x))",
        "note(next(produce(self.x)))",
        "note(Holder(self.x).x)",
        "note([self.x][0:1][0])",
        "note({'a': self.x}.get('a'))",
        "for x in [self.x]: note(x)",
        "x = self.x; (lambda: note(x))()",
        "x = self.x; note((lambda: x)())",
        "x = self.x; note(locals()['x'])",
        "x = self.x; x += []; note(x)",
        "x = 0\ndef read():\n nonlocal x; x = self.x\nread(); note(x)",
        "match self.x:\n case x: note(x)",
        "note(cached(self))",
        "note(self.groups[0])",
        "group = self.groups[0]; len(group); note(self.groups.get(0))",
        "groups = self.groups; note(groups[0])",
        "for _, group in self.groups.items(): note(group)",
        "note(list(self.groups.values())[0])",
        "_, level = self.book.peekitem(0); note(level)",
    ],
)
def test_a_change_to_an_element_that_c_code_has_read_is_stored(body):
    log = log_of(body)
    if "cached" in body:
        log.call("keep")

    log.call("run")

    for machine in (node.machine for node in log.nodes):
        assert [1] == machine.x[0].notes + machine.groups[0][0].notes + machine.book[0][0].notes


@pytest.mark.plain
@pytest.mark.parametrize(
    "body",
    [
        "x = self.x; x.append(Order()); x[n or 1]; del x[-1]; x[:1]; x += []",
        "self.groups[n if n else 0] += [Order()]",
        "groups = self.groups; groups.setdefault(n, []).append(Order()); n in groups",
        "group = self.groups.get(0)\nif group is not None and group != []: group.pop()",
        "x, y = (self.x, self.y) if n else (self.y, self.x); x.append(y.pop())",
        "for x in self.x, self.y: x.pop()",
        "{0: self.x, 1: self.y}[n].pop()",
        "self.side(n).pop(); self.first.pop(); descend(self.x, 2).pop()",
        "number, x = self._pair(); x.append(Order(notes=[number]))",
        "look(self.x, other=self.y); self.size(self.x); random.choice(self.x)",
        "getattr(self, 'x').pop()",
        "next(iter(self.groups)); min(self.groups); sorted(self.groups, reverse=True)",
        "[*itertools.islice(self.x, 1)]; next(reversed(self.x)); next(key for key in self.groups)",
        "x = self.x; bisect.bisect(x, 0, key=lambda order: len(x))",
        "price, level = self.book.peekitem(0); level.append(Order(notes=[price]))",
    ],
)
def test_the_usual_uses_of_a_field_copy_no_other_elements(monkeypatch, body):
    log = log_of(f"Order()\n{body}")
    monkeypatch.delattr(Journal, "_check_out_all")

    assert log.call("run") is None


@pytest.mark.plain
def test_a_command_without_a_direct_read_may_pass_a_field_anywhere(monkeypatch):
    source = """
del BaseModel
class Own(dict):
    def first(self, key): return dict.setdefault(self, key)
class App(Machine):
    x: list[list[int]] = [[1]]
    @command
    def run(self): Own(x=self.x).first("x").pop(); attrs.has(Own)
"""
    log = EffectsLog(load(source)["App"]())
    monkeypatch.delattr(Journal, "_check_out_all")

    assert log.call("run") is None
