"""Random command bodies have the same effect with `effects=True` as on a plain Python object.

Bodies keep and change references to what they have stored. Between two commands, each place of the
plain object gets its own copy, which is the one documented difference from Python.
"""

import functools
import random
import re

import pytest
from sortedcontainers import SortedDict

from tests.support.programs import EffectsLog, load

FIELDS = """
    total: int = 0
    numbers: list[int] = [1, 2, 3]
    many: list[int] = list(range(150))
    counts: dict[int, int] = {0: 1, 1: 2, 5: 5}
    tags: set[int] = {1, 2, 3}
    rows: list[list[int]] = [[1], [2, 3], [4]]
    groups: dict[int, list[int]] = {0: [1], 1: [2], 2: [3, 4]}
    tables: dict[int, dict[int, int]] = {0: {0: 0}}
    labels: dict[int, set[int]] = {}
    main: Cart = Cart(0, list(range(200)), dict.fromkeys(range(30), 1))
    queue: list[Cart] = [cart(1), cart(2), cart(3)]
    carts: dict[int, Cart] = {0: cart(3), 1: cart(4), 2: cart(5)}
    models: dict[int, Model] = {0: Model(size=0, items=[1], prices=dict.fromkeys(range(80), 1))}
    queues: dict[int, list[Cart]] = {}
    ranks: SortedList[int] = SortedList([1, 2, 2, 5])
    ids: SortedSet[int] = SortedSet([3, 4])
    book: SortedDict[int, list[int]] = SortedDict({1: [1], 7: [7]})
"""
PROGRAM = f"""
import bisect
from dataclasses import replace
@record
class Cart:
    size: int
    items: list[int]
    prices: dict[int, int]
class Model(BaseModel, frozen=True):
    size: int
    items: list[int]
    prices: dict[int, int]
def cart(size, cls=Cart): return cls(size=size, items=[size, size + 1], prices={{0: size}})
class Plain:{FIELDS}
class App(Machine, effects=True):{FIELDS}
    @command
    def run(self, number: int, a: int, b: int) -> list[int]: return bodies[number](self, a, b)
"""
RULES = {
    "key": "a % 3 | b % 3 | 0",
    "at": "0 | -1 | a % 2",
    "int": "a | b | a + b | self.total % 9",
    "cart": """self.main | self.queue[<at>] | self.carts[<key>] | own | own
        | self.carts.setdefault(<key>, cart(a)) | self.queues.setdefault(<key>, [cart(1)])[<at>]""",
    "record": "<cart> | <cart> | self.models.setdefault(<key>, cart(b, Model))",
    "list": """self.numbers | self.many | self.rows[<at>] | self.groups.setdefault(<key>, []) | held
        | self.book.setdefault(<key>, [4]) | <record>.items | <record>.items""",
    "dict": "self.counts | self.tables.setdefault(<key>, {}) | <record>.prices",
    "set": "self.tags | self.ids | self.labels.setdefault(<key>, set())",
    "carts": "self.queue | self.queues.setdefault(<key>, [])",
    "outer": "self.groups | self.book | self.carts | self.counts",
    "on_list": """.append(<int>) | .extend([a, b]) | .insert(<at>, b) | .insert(a, b) | .pop(<at>)
        | .sort() | .reverse() | .clear() | [<at>] += 1 | [1:2] = [a, b] | [a:b] = []
        | .__delitem__(slice(None, None, -3))""",
    "on_dict": "[<int>] = b | .pop(<key>, 0) | .update({a: b}) | .popitem() | .clear()",
    "on_set": ".add(<int>) | .discard(<int>) | .symmetric_difference_update([a, b]) | .clear()",
    "heap": """heapq.heappush(<list>, <int>) | out.append(heapq.heappop(<list>))
        | heapq.heappushpop(<list>, b) | heapq.heapify(<list>) | bisect.insort(<list>, a)
        | heapq.heappush(self.rows, [a]) | held = heapq.heappop(self.rows)""",
    "rebuild": """self.many = [x for x in self.many if x % 9 != a] | self.numbers += [a]
        | self.many = self.many[a:] + self.many[:a] | self.tags = {x for x in self.tags if x != a}
        | self.queue = [x for x in self.queue if x.size != a] | self.rows = self.rows[::-1]
        | self.groups = {k: v for k, v in self.groups.items() if k != a}
        | self.carts = dict(sorted(self.carts.items(), key=lambda x: x[1].size * a % 5))
        | self.ranks = SortedList([b, *self.ranks[1:]]) | self.ids = SortedSet([a, *self.ids[:-1]])
        | self.book = SortedDict({b: [], **self.book}) | self.counts = {a: b, **self.counts}
        | x = <outer>; y = list(x.items())[1:]; x.clear(); x.update(y)
        | self.main = replace(self.main, size=a) | self.rows.sort(key=len) | <carts>.reverse()
        | for x in range(len(self.many) - 1, 0, -2): del self.many[x]""",
    "move": """<carts>.append(self.carts.pop(<key>)) | self.carts[<key>] = <carts>.pop(<at>)
        | self.rows.append(self.rows.pop(0)) | self.groups[<key>] = self.book.pop(<key>, [5])
        | self.rows[0], self.rows[-1] = self.rows[-1], self.rows[0] | <outer>.pop(<key>, 0)""",
    "alias": """held = <list> | own = <cart> | <carts>.insert(<at>, <cart>) | self.main = <cart>
        | self.carts[<key>] = <cart> | self.numbers = <list> | self.rows.append(<list>)
        | self.groups[<key>] = <list> | self.tables[<key>] = <dict> | self.labels[0] = self.tags
        | own = self.carts[<key>] = Cart(a, <list>, <dict>)""",
    "line": """<list><on_list> | <list><on_list> | <list><on_list> | <dict><on_dict> | <set><on_set>
        | <heap> | <rebuild> | <rebuild> | <move> | <alias> | <alias> | <other> | <other>""",
    "other": """self.total += a | out.append(sum(<list>)) | out.extend(<dict>) | out.extend(<outer>)
        | self.ranks.add(b) | self.ranks.discard(a) | if a < 3: raise ValueError
        | for x in self.carts.values(): x.items<on_list> | for x in <carts>: x.prices<on_dict>""",
}


def expand(rng, name):
    text = rng.choice(RULES[name].split("|")).strip()
    return re.sub(r"<(\w+)>", lambda match: expand(rng, match[1]), text)


def unshared(value):
    if isinstance(value, int):
        return value
    if hasattr(value, "prices"):
        return type(value)(**unshared(vars(value)))
    if isinstance(value, dict):
        cls = SortedDict if isinstance(value, SortedDict) else dict
        return cls({key: unshared(part) for key, part in value.items()})
    return list(map(unshared, value)) if isinstance(value, list) else value.copy()


def described(target):
    fields = {name: getattr(target, name) for name in type(target).__annotations__}
    labels = {key: sorted(each) for key, each in target.labels.items()}
    return {
        name: repr(each)
        for name, each in (fields | {"tags": sorted(target.tags), "labels": labels}).items()
    }


def copied(plain):
    copy = type(plain)()
    vars(copy).update(
        {name: unshared(getattr(plain, name)) for name in type(plain).__annotations__}
    )
    return copy


@functools.cache
def new_log():
    scope = load(PROGRAM)
    log = EffectsLog(scope["App"](), scope["App"]())
    return scope, log, b"".join(log.leader.snapshot(1 << 20))


def outcome_of(function, *arguments):
    try:
        return function(*arguments)
    except (LookupError, ValueError) as error:
        return type(error)


def run_seed(seed):
    (scope, log, start), rng = new_log(), random.Random(seed)
    for node in log.nodes:
        node.begin_restore()
        node.restore_chunk(start)
        node.finish_restore()
    bodies = [
        [expand(rng, "line") for _ in range(rng.choice((1, 1, 2, 3, 5, 7)))] for _ in range(3)
    ]
    scope["bodies"], plain = (), copied(scope["Plain"]())
    for lines in bodies:
        head = ["def body(self, a, b):", "out, held, own = [], [1, 2], cart(0)"]
        exec("\n ".join([*head, *lines, "return out"]), scope)
        scope["bodies"] += (scope["body"],)

    for entry in range(4):
        log.leader = log.nodes[entry // 3]
        calls = [[rng.randrange(limit) for limit in (3, 9, 9)] for _ in range(rng.randint(1, 4))]
        requests = log.prepare(*[log.request("run", *call) for call in calls])
        if not rng.randrange(8):
            continue  # the entry is lost
        for (number, a, b), request in zip(calls, requests, strict=True):
            changed = copied(plain)
            expected = outcome_of(scope["bodies"][number], changed, a, b)
            plain = changed if isinstance(expected, list) else plain
            result = outcome_of(log.leader.commands.decode_result, "run", log.apply(request))
            assert expected == result, (seed, bodies)
        for node in log.nodes:
            assert described(plain) == described(node.machine), (seed, bodies)
        log.leader.effects.check_draft()
        assert not log.leader.effects.lost_fields, (seed, bodies)


@pytest.mark.extended
@pytest.mark.parametrize(
    "seeds", [range(50), pytest.param(range(50, 10_000), marks=pytest.mark.thorough)], ids=str
)
def test_each_body_has_the_effect_that_it_has_in_python(seeds):
    for seed in seeds:
        run_seed(seed)
