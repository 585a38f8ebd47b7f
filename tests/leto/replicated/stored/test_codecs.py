"""A stored value keeps its logged fields, whatever its class makes of them later."""

import pytest

from leto.replicated import NotPlain
from leto.replicated.machine import context_of
from leto.replicated.stored import precedents, rejections
from tests.support.programs import EffectsLog, load, restored

PRELUDE = """
import pydantic, typing_extensions
from collections import Counter
from pydantic import AfterValidator, Field, FutureDatetime, RootModel
from pydantic import field_serializer, field_validator, model_validator
def judge(number):
    return rule(number)
def accept(number):
    if number < 0:
        raise ValueError("negative")
    return number
def reject(number):
    if number == 7:
        raise ValueError("expired")
    return accept(number)
def rewrite(number):
    return accept(number) + 100
rule = accept
Judged = Annotated[int, AfterValidator(judge)]
"""
APP = """
class App(Machine, effects=True):
    items: dict[int, Item]
    @command
    def run(self, code: str) -> Item | None:
        exec(code, globals(), {"items": self.items})
        return self.items.get(0)
"""
FIELDS = "\n number: int\n notes: NOTES\n"
HOOK = "object.__setattr__(self, 'number', judge(self.number))"
MODEL = "class Item(BaseModel, frozen=True):"
CLASSES = {
    "dataclass": f"@record\nclass Item:{FIELDS} def __post_init__(self): {HOOK}",
    "slots": f"@dataclass(frozen=True, slots=True)\nclass Item:{FIELDS} def __post_init__(self): {HOOK}",
    "own __init__": f"@record\nclass Item:{FIELDS} def __init__(self, number, notes):"
    " vars(self).update(number=judge(number), notes=notes)",
    "attrs hook": f"@attrs.frozen\nclass Item:{FIELDS} def __attrs_post_init__(self): {HOOK}",
    "attrs converter": f"@attrs.frozen\nclass Item:{FIELDS} number = attrs.field(converter=judge)",
    "attrs validator": f"@attrs.frozen(cache_hash=True)\nclass Item:{FIELDS}"
    " number = attrs.field(validator=lambda _, __, number: judge(number))",
    "pydantic dataclass": "@pydantic.dataclasses.dataclass(frozen=True)\n"
    f"class Item:{FIELDS} number: Judged",
    "annotated": f"{MODEL}{FIELDS} number: Judged",
    "plain validator": f"{MODEL}{FIELDS} number: Annotated[int, pydantic.PlainValidator(judge)]",
    "model_post_init": f"{MODEL}{FIELDS} def model_post_init(self, _): {HOOK}",
    "before": f"{MODEL}{FIELDS} @model_validator(mode='before')\n"
    " def check(cls, data): data['number'] = judge(data['number']); return data",
    "after": f"{MODEL}{FIELDS} @model_validator(mode='after')\n def check(self): {HOOK}; return self",
    "wrap": f"{MODEL}{FIELDS} @model_validator(mode='wrap')\n"
    f" def check(cls, data, handler): self = handler(data); {HOOK}; return self",
}


def program(types):
    return load(PRELUDE + types + APP)


def stored(types, value):
    scope = program(types)
    log = EffectsLog(scope["App"](), scope["App"]())
    log.call("run", f"items[0] = {value}")
    return log, scope


def restarted(log, scope):
    return restored(scope["App"](), log.leader.snapshot(1 << 20)).machine


def copies(log, scope):
    machines = [*(node.machine for node in log.nodes), restarted(log, scope)]
    return [dict(machine.items.items()) for machine in machines]


@pytest.mark.extended
@pytest.mark.parametrize("rule", ["reject", "rewrite"])
@pytest.mark.parametrize("name", CLASSES)
def test_an_old_value_can_be_read_changed_moved_and_returned(name, rule):
    log, scope = stored(CLASSES[name].replace("NOTES", "list[str]"), "Item(number=7, notes=[])")
    expected = scope["Item"](number=7, notes=["seen"])
    scope["rule"] = scope[rule]

    result = log.call("run", "items[0].notes.append('seen')")
    log.call("run", "items[1] = items.pop(0)")

    assert expected == result
    assert [{1: expected}] * 3 == copies(log, scope)


@pytest.mark.extended
@pytest.mark.parametrize("name", CLASSES)
def test_an_old_value_can_be_stored_again_but_excuses_no_other_invalid_one(name):
    log, scope = stored(CLASSES[name].replace("NOTES", "str"), "Item(number=7, notes='')")
    scope["rule"] = scope["reject"]

    log.call("run", "items[1] = items[0]; items[2] = copy.deepcopy(items[0])")
    with pytest.raises(NotPlain, match="the field items"):
        log.call(
            "run", "items[0] = copy.copy(items[0]); object.__setattr__(items[0], 'number', -1)"
        )

    assert [[7]] * 3 == [[each.number for each in set(c.values())] for c in copies(log, scope)]


INNER = """
class Inner(BaseModel, frozen=True):
    number: Judged = Field(alias="Number")
    unset: int = 0
class Other(BaseModel, frozen=True):
    unset: int = 0
@record
class Plain:
    number: int
    def __post_init__(self): object.__setattr__(self, "number", judge(self.number))
class Keys(typing_extensions.TypedDict):
    number: Judged
class Pair(NamedTuple):
    number: Judged
"""


@pytest.mark.extended
@pytest.mark.parametrize("rule", ["reject", "rewrite"])
@pytest.mark.parametrize(
    "annotation, value",
    [
        ("list[Inner]", "[Inner(Number=7)]"),
        ("Inner | Other | None", "Inner(Number=7)"),
        ("dict[Judged, tuple[Judged, date]]", "{7: (7, date.max)}"),
        ("Plain", "Plain(7)"),
        ("Keys", "{'number': 7}"),
        ("Pair", "Pair(7)"),
        ("RootModel[list[Judged]]", "[7]"),
        ("'Judged | Item'", "Item(part=Item(part=7))"),
    ],
)
def test_the_parts_of_a_model_keep_their_values(annotation, value, rule):
    log, scope = stored(f"{INNER}{MODEL}\n part: {annotation}", f"Item(part={value})")
    expected, snapshot = log.leader.machine.items[0], list(log.leader.snapshot(1 << 20))

    scope["rule"] = scope[rule]

    assert [{0: expected}] * 3 == copies(log, scope)
    assert snapshot == list(restored(scope["App"](), snapshot).snapshot(1 << 20))


def test_a_booking_whose_time_has_passed_can_be_cancelled():
    booking = MODEL + "\n starts: %s\n seats: int = Field(1, ge=0)"
    old, new = (program(booking % name)["App"]() for name in ("datetime", "FutureDatetime"))
    log = EffectsLog(old, new)
    log.call("run", "items[0] = Item(starts=datetime(2001, 1, 1))")
    log.leader = log.nodes[1]

    cancelled = log.call("run", "items[0] = items[0].model_copy(update={'seats': 0})")

    assert (2001, 0) == (cancelled.starts.year, old.items[0].seats)
    with pytest.raises(NotPlain, match="greater than or equal"):
        log.call("run", "items[0] = items[0].model_copy(update={'seats': -1})")


@pytest.mark.parametrize("rule", ["reject", "rewrite"])
def test_validators_convert_removed_fields_and_other_types_but_nothing_else(rule):
    log, _ = stored(
        f"{MODEL}\n number: int\n cents: int\n tags: str", "Item(number=7, cents=500, tags='a,b')"
    )
    scope = program(f"""{MODEL}
    number: Judged
    euros: int
    tags: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))]
    @model_validator(mode="before")
    def convert(cls, data): return data | dict(euros=data["cents"] // 100)""")
    scope["rule"] = scope[rule]

    assert {"number": 7, "euros": 5, "tags": ["a", "b"]} == vars(restarted(log, scope).items[0])


def test_a_validator_still_reverses_a_serializer():
    types = f"""{MODEL}
    number: Judged
    text: Annotated[
        str,
        pydantic.PlainSerializer(lambda text: "v1:" + text),
        AfterValidator(lambda text: text.removeprefix("v1:")),
    ]"""
    log, scope = stored(types, "Item(number=7, text='a')")

    scope["rule"] = scope["reject"]

    assert {"number": 7, "text": "a"} == vars(restarted(log, scope).items[0])


def test_a_converter_still_gives_a_field_its_class():
    types = "@attrs.frozen\nclass Item:\n counts: dict[str, int] = attrs.field(converter=Counter)"

    log, scope = stored(types, "Item('aab')")

    assert [3] * 3 == [items[0].counts.total() for items in copies(log, scope)]


@pytest.mark.parametrize(
    "types",
    [
        (
            f"{MODEL}\n number: int\n _declared: int = 1\n _twice: int\n"
            " def model_post_init(self, _): self._twice = 2 * judge(self.number)"
        ),
        (
            "@record\nclass Item:\n number: int\n _declared: int = field(default=1, init=False)\n"
            " def __post_init__(self): vars(self)['_twice'] = 2 * judge(self.number)"
        ),
    ],
    ids=["model", "dataclass"],
)
def test_an_attribute_that_a_failed_hook_would_have_set_explains_its_absence(types):
    log, scope = stored(types, "Item(number=7)")
    assert 14 == restarted(log, scope).items[0]._twice

    scope["rule"] = scope["reject"]
    machine = restarted(log, scope)

    assert 1 == machine.items[0]._declared
    assert {"Item": "ValueError: expired"} == context_of(machine).scope.failed_hooks
    with pytest.raises(AttributeError, match="constructor has raised ValueError: expired"):
        machine.items[0]._twice  # noqa: B018


def test_a_change_through_an_attribute_that_refers_to_a_field_is_stored():
    types = """@record\nclass Item:
    notes: list[int]
    def __post_init__(self): vars(self)["add"] = self.notes.append"""
    log, scope = stored(types, "Item([])")

    log.call("run", "items[0].add(1)")

    assert [[1]] * 3 == [items[0].notes for items in copies(log, scope)]


def test_a_scan_calls_no_validator():
    log, scope = stored(
        CLASSES["annotated"].replace("NOTES", "list[str]"), "Item(number=7, notes=[])"
    )
    log.call("run", "items[1] = items.pop(0)")
    judged = []
    scope["rule"] = judged.append

    log.call("run", "assert [7] == [each.number for each in items.values()]")

    assert [] == judged


@pytest.mark.extended
@pytest.mark.parametrize("name", [name for name in CLASSES if name != "attrs validator"])
def test_a_new_value_that_its_constructor_would_change_again_is_refused(name):
    with pytest.raises(NotPlain, match="would arrive as"):
        stored(
            "rule = rewrite\n" + CLASSES[name].replace("NOTES", "str"), "Item(number=7, notes='')"
        )


def test_a_rejected_field_with_a_format_of_its_own_is_restored():
    types = f"""{MODEL}
    number: Annotated[
        Judged,
        pydantic.BeforeValidator(lambda text: int(text, 2)),
        pydantic.PlainSerializer(lambda number: format(number, "b")),
    ]"""
    log, scope = stored(types, "Item(number='111')")

    scope["rule"] = scope["reject"]

    assert 7 == restarted(log, scope).items[0].number


def test_a_list_that_has_become_invalid_can_be_changed():
    types = f"{MODEL}\n numbers: Annotated[list[int], AfterValidator(lambda n: [*map(judge, n)])]"
    log, scope = stored(types, "Item(numbers=[7, 8])")

    scope["rule"] = scope["reject"]

    assert [7] == log.call("run", "items[0].numbers.pop()").numbers


def test_an_integer_in_a_computed_decimal_field_is_logged():
    types = f"""@record\nclass Item:
    number: Decimal = field(default=7, init=False)
    def __post_init__(self): {HOOK}"""
    log, scope = stored(types, "Item()")

    scope["rule"] = scope["rewrite"]

    assert "Item(number=Decimal('7'))" == repr(restarted(log, scope).items[0])


def test_a_whole_collection_of_old_values_can_be_moved():
    types = CLASSES["dataclass"].replace("NOTES", "list[str]")
    scope = load(
        PRELUDE + types + APP.replace("dict[int, Item]", "dict[int, dict[int, dict[int, Item]]]")
    )
    log = EffectsLog(scope["App"](), scope["App"]())
    log.call("run", "items[1] = {1: {1: Item(7, [])}}")
    scope["rule"] = scope["reject"]

    log.call("run", "items[2] = items.pop(1)")

    assert 7 == log.nodes[1].machine.items[2][1][1].number


STOCK = f"{MODEL}\n name: str\n stock: RULE"


@pytest.mark.parametrize(
    "rule, searches",
    [("int = Field(multiple_of=2)", 0), ("Judged", 1)],
    ids=["constraint", "function"],
)
def test_refusals_search_all_records_at_most_once(rule, searches, monkeypatch):
    log, _ = stored(STOCK.replace("RULE", rule), "Item(name='tea', stock=0)")
    searched, find_records = [], precedents.find_records
    monkeypatch.setattr(rejections, "_OVERRULED_RULES", set())
    monkeypatch.setattr(
        precedents, "find_records", lambda *pair: searched.extend(pair[0]) or find_records(*pair)
    )

    for _ in range(3):
        with pytest.raises(NotPlain):
            log.call("run", "items[0] = items[0].model_copy(update={'stock': -1})")

    assert searches == sum(value is log.leader.machine.items for value in searched)


def test_a_value_that_breaks_a_later_constraint_is_a_precedent(monkeypatch):
    log, _ = stored(STOCK.replace("RULE", "int"), "Item(name='tea', stock=-1)")
    new = program(STOCK.replace("RULE", "int = Field(ge=0)"))
    monkeypatch.setattr(rejections, "_OVERRULED_RULES", set())
    log.leader = restored(new["App"](), log.leader.snapshot(1 << 20))
    log.nodes = [log.leader]
    log.apply(log.leader.deployment.announcement())

    log.call("run", "items[1] = items[0].model_copy(update={'name': 'mate'})")

    assert -1 == log.leader.machine.items[1].stock


def test_a_precedent_that_was_stored_after_a_refusal_is_found():
    log, scope = stored(STOCK.replace("RULE", "Judged"), "Item(name='tea', stock=0)")
    with pytest.raises(NotPlain):
        log.call("run", "items[0] = items[0].model_copy(update={'stock': -1})")
    log.call("run", "items[1] = Item(name='mate', stock=7)")
    scope["rule"] = scope["reject"]

    log.call("run", "items[2] = items[1].model_copy(update={'name': 'cocoa'})")

    assert 7 == log.leader.machine.items[2].stock


@pytest.mark.parametrize("extra", ["ignore", "forbid"])
def test_extra_fields_that_a_model_no_longer_allows_are_dropped_with_a_warning(extra):
    model = "class Item(BaseModel, frozen=True, extra='allow'):\n name: str"
    log, _ = stored(model, "Item(name='tea', origin='Assam')")

    node = restored(program(model.replace("allow", extra))["App"](), log.leader.snapshot(1 << 20))

    assert "Item(name='tea')" == repr(node.machine.items[0])
    assert "stored extra fields are dropped" in "".join(node.commands.schemas.losses())


@pytest.mark.parametrize(
    "types, value, advice",
    [
        (f"{MODEL}\n photo: bytes", r"Item(photo=b'\xff')", 'ser_json_bytes="base64"'),
        (
            f"class Pet(BaseModel, frozen=True): pass\nclass Dog(Pet): age: int\n{MODEL} pet: Pet",
            "Item(pet=Dog(age=1))",
            "a union that includes Dog",
        ),
        (
            (
                "@record\nclass Item:\n text: str\n def __post_init__(self):"
                " vars(self)['text'] = self.text.replace('&', '&amp;')"
            ),
            "Item('&')",
            "the constructor of Item runs again",
        ),
    ],
)
def test_a_refusal_says_what_to_do(types, value, advice):
    with pytest.raises(NotPlain, match=advice):
        stored(types, value)


def test_a_model_stores_binary_data_as_that_advice_says():
    options = "frozen=True, ser_json_bytes='base64', val_json_bytes='base64'"

    log, scope = stored(f"class Item(BaseModel, {options}): photo: bytes", r"Item(photo=b'\xff')")

    assert [b"\xff"] * 3 == [items[0].photo for items in copies(log, scope)]
