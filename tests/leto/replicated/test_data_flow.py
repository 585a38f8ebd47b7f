"""C code that reads a field directly gets copies of its elements, and other uses copy none."""

import gc
import textwrap
import weakref

import pytest

from leto.levels import EXACT_EFFECTS_LEVEL
from leto.replicated.effects.journal import Journal
from tests.support.programs import EffectsLog, call, load, started

PROGRAM = """
import bisect, copy, functools, itertools, operator, random
from leto_adapters.replicated import Queue, ReplicatedDict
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
class Misnamed(Holder):
    def values(self): return self.x.groups.items()
class Tool:
    def look(self, x): return len(x)
class Forwarder(Tool):
    def __getattribute__(self, name): return note
class Unbound(Tool):
    __dict__ = property(lambda self: 1 / 0)
class Unhashable(metaclass=type("Meta", (type,), {"__eq__": lambda a, b: a is b})):
    def size(self, app): x = app.x; return len(x)
def give_back(x): yield; return x
forwarder, unbound = Forwarder(), Unbound()
tool, shadowed, library = Tool(), Tool(), type(bisect)("library")
shadowed.look, library.look = note, look
class Inner(Machine):
    def look(self, x): return len(x)
    def note(self, x): note(x)
class Base(Machine):
    def count(self, x): return len(x)
    def mark(self, x): note(x)
    def pick(self): return self.x
class App(Base):
    inner: Inner
    jobs: Queue[Order]
    shelves: ReplicatedDict[int, list[Order]]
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
    def count(self, x): return super().count(x)
    def mark(self, x): super().mark(x)
    def pick(self): return super().pick()
    def items(self): return zip(self.groups.values(), self.groups)
    def deep(self, n):
        x = self.deep(n - 1) if n else self.x
        if n %% 2: return x
        return x
    @functools.cache
    def remembered(self): return self.x
    @command
    def reset(self): self.x = [Order(), Order()]
    @command
    def keep(self): cached(self)
    @command
    def run(self, n: int = 0):
%s
"""


def app_with(body):
    return load(PROGRAM % textwrap.indent(body, " " * 8))["App"]


def log_of(body):
    app = app_with(body)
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
        "part = slice(1); note([self.x][part][0])",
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
        "note(self.book.values()[0])",
        "note(next(iter(self.book.values()), None))",
        "[note(group) for group in self.groups.values()]",
        "for pair in self.groups.items(): note(pair[1])",
        "for pair in self.groups.values() if n else self.groups.items(): note(pair[1])",
        "for pair in enumerate(self.groups.values()): note(pair[1])",
        "for group, _ in self.items(): note(group)",
        "x = self.x; note((lambda: (x, 1))()[0])",
        "x = self.x\nclass Report: note(x)",
        "def use(x): note(x)\nuse(self.x)",
        "def use(x): return x\nnote(use(self.x))",
        "def use(x): len(x)\nif not n: use = note\nuse(self.x)",
        "use = note if not n else lambda x: len(x); use(self.x)",
        "self.inner.note(self.x)",
        "self.mark(self.x)",
        "note(self.pick())",
        "len(self.remembered()); note(self.remembered())",
        "class Equal:\n def __eq__(_, x): note(x)\nEqual() == self.x",
        "def values(): return self.groups.items()\nfor pair in values(): note(pair[1])",
        "own = Misnamed(self)\nfor pair in own.values(): note(pair[1])",
        "for pair in Misnamed(self).values(): note(pair[1])",
        "get = operator.attrgetter('x', 'y'); note(get(self)[0])",
        "shadowed.look(self.x)",
        "forwarder.look(self.x)",
        "unbound.look(self.x); Unhashable().size(self); note(self.x)",
        "note(copy.copy(self).x)",
        "def steps(): note((yield from give_back(self.x)))\nlist(steps())",
        "get = self.groups.get; note(get(0))",
        "[*map(note, map(self.groups.__getitem__, [0]))]",
        "any(note(group) for group in self.groups.values())",
        "any(note(pair[1]) for pair in self.book.items())",
        "any(note(pair[1]) for pair in Misnamed(self).values())",
        "any(note(pair[1]) for pair in enumerate(self.groups.values()))",
        "any(note(pair[1]) for _ in self.book.values() for pair in self.groups.items())",
        "note(next(group for group in self.groups.values()))",
        "[*map(note, [self.x])]",
        "for _, group in zip(self.y, self.groups.values()): note(group)",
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
        "self.book.values()[0].pop(); len(next(iter(self.book.values()), None))",
        "for price, level in reversed(self.book.items()): level.pop(0); break",
        "for group in self.groups.values(): group.pop()",
        "[key for key, group in self.groups.items() if group]",
        "def size(x): return len(x) + n\nsize(self.x)",
        "self.count(self.x); self.pick().pop(); self.inner.look(self.x); App.size(self.x)",
        "self.deep(400).pop()",
        "sum(len(group) for group in self.groups.values())",
        "next(price for price, level in self.book.items() if level)",
        "x = self.x; x.pop(); n and (f'{x} {x!r}', str(x))",
        "[*filter(self.groups.__contains__, [0])]; sorted([], key=self.groups.get)",
        "tool.look(self.x); library.look(self.x)",
        "any(self.x); next(filter(bool, self.x)); next(zip(self.y, self.x)); [*map(id, self.groups)]",
        "side = self.book if n else self.groups\nfor _, level in side.items(): level.pop()",
    ],
)
def test_the_usual_uses_of_a_field_copy_no_other_elements(monkeypatch, body):
    log = log_of(body)
    monkeypatch.delattr(Journal, "_check_out_all")

    assert log.call("run") is None


@pytest.mark.parametrize(
    "call_of_helper, replacement",
    [
        ("look(self.x)", "look = note"),
        ("bool(self.x)", "bool = note"),
        ("library.look(self.x)", "library.look = note"),
        ("tool.look(self.x)", "tool.look = note"),
        ("tool.look(self.x)", "Tool.look = App.note"),
        ("self.size(self.x)", "App.size = staticmethod(note)"),
        ("self.count(self.x)", "Base.count = App.note"),
        ("look(self.x)", "len = lambda x: x and note(x) or 0"),
    ],
)
def test_a_helper_that_is_replaced_after_a_call_is_followed_again(call_of_helper, replacement):
    scope = load(PROGRAM % f"        {call_of_helper}")
    log = EffectsLog(scope["App"](), scope["App"]())
    log.call("run")

    exec(replacement, scope)
    log.call("run")

    assert [[1], [1]] == [node.machine.x[0].notes for node in log.nodes]


@pytest.mark.plain
def test_a_confined_field_that_garbage_still_holds_copies_no_other_elements(monkeypatch):
    log = log_of("x = self.x\ndef walk(n): return walk(n - 1) if n else x[0]\nwalk(1)")
    monkeypatch.delattr(Journal, "_check_out_all")

    assert [None, None] == [log.call("run"), log.call("run")]


@pytest.mark.plain
def test_taking_a_job_copies_no_other_jobs(monkeypatch):
    log = log_of("pass")
    monkeypatch.delattr(Journal, "_check_out_all")

    for number in range(3):
        log.call("jobs.put", type(log.leader.machine.x[0])(notes=[number]))
    taken = [log.call("jobs._take_job", holder, 1000) for holder in "ab"]

    assert ([1, 2], 1) == ([job.number for job in taken], len(log.leader.machine.jobs.waiting))


def test_a_command_may_name_a_lazy_proxy_that_is_not_ready():
    source = """
class Proxy:
    __class__ = property(lambda self: 1 / 0)
settings = Proxy()
class App(Machine):
    @command
    def run(self, n: int = 0): return n and settings.size
"""
    assert EffectsLog(load(source)["App"]()).call("run") == 0


@pytest.mark.plain
def test_the_lists_of_a_replicated_dict_are_used_without_copies_of_other_elements(monkeypatch):
    body = "self.shelves[0].append(Order())\nfor _, shelf in self.shelves.items(): shelf.pop(0)"
    log = log_of(body)
    log.call("shelves.set", 0, [])
    monkeypatch.delattr(Journal, "_check_out_all")

    assert log.call("run") is None


@pytest.mark.plain
def test_a_field_that_a_log_of_calls_has_assigned_copies_no_other_elements(monkeypatch):
    app = app_with("self.x.append(Order())")
    call(started(app(), EXACT_EFFECTS_LEVEL), "reset")
    log = EffectsLog(app())
    monkeypatch.delattr(Journal, "_check_out_all")

    assert log.call("run") is None


def test_the_analysis_does_not_keep_a_class_alive():
    app = app_with("self.count(self.x)")
    subclass = type("Subclass", (app,), {})
    EffectsLog(subclass()).call("run")
    reference = weakref.ref(subclass)

    subclass = type("Subclass", (app,), {})  # Leto knows the latest class of each module
    EffectsLog(subclass()).call("run")
    gc.collect()

    assert reference() is None


MODELS = """
import pydantic
@record
class Order:
    notes: list[int] = field(default_factory=list)
class Page(BaseModel):
    orders: list[Order]
@pydantic.dataclasses.dataclass(frozen=True)
class Sheet:
    orders: list[Order] = field(default_factory=list)
    def refill(self, x): return self.__class__(x)
@record
class Style:
    def layout(self, x): return Page(orders=x)
class Pager:
    def paginate(self, x): return Page(orders=x)
class Batch:
    def __init__(self, x): self.x = x
    def __enter__(self): return Page(orders=self.x)
    def __exit__(self, *_): pass
class Shelf(Machine):
    def __getitem__(self, x): return Page(orders=x)
def make_pager(): return Pager()
import types
plugins = types.SimpleNamespace(paginate=lambda x: Page(orders=x))
"""
APP = """
del BaseModel
models = __import__(%r)
class App(Machine):
    x: list[models.Order]
    sheet: models.Sheet = models.Sheet()
    shelf: %s
    @command
    def add(self): self.x.append(models.Order())
    @command
    def run(self, style: models.Style): %s
"""


def notes_after(body, shelf="int"):
    """Return the notes of each node's order, in a program whose models have their own module."""
    models = load(MODELS)
    app = load(APP % (models["__name__"], shelf, body))["App"]
    log = EffectsLog(app(), app())
    log.call("add")
    log.call("run", models["Style"]())
    return [node.machine.x[0].notes for node in log.nodes]


@pytest.mark.parametrize(
    "body",
    [
        "style.layout(self.x).orders[0].notes.append(1)",
        "self.sheet.refill(self.x).orders[0].notes.append(1)",
        "dataclasses.replace(self.sheet, orders=self.x).orders[0].notes.append(1)",
        "models.plugins.paginate(self.x).orders[0].notes.append(1)",
        "models.make_pager().paginate(self.x).orders[0].notes.append(1)",
        "\n        with models.Batch(self.x) as page: page.orders[0].notes.append(1)",
    ],
)
def test_a_direct_read_in_a_class_of_another_module_is_found(body):
    assert notes_after(body) == [[1], [1]]


def test_a_direct_read_in_a_special_method_of_a_nested_machine_is_found():
    body = "self.shelf[self.x].orders[0].notes.append(1)"

    assert notes_after(body, shelf="models.Shelf") == [[1], [1]]
