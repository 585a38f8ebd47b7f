"""A value arrives whole on every host and after a restart, or it is refused."""

import pytest
from pydantic import TypeAdapter

from leto.control_commands import level_command
from leto.levels import UNWRAPPED_TYPES_LEVEL, WHOLE_VALUES_LEVEL
from leto.replicated import NotPlain
from leto.replicated.digests import digest_fields
from leto.replicated.schema.reflection import describe_machine
from leto.steps import run_steps
from tests.support.programs import EffectsLog, load, restored

DEFINITIONS = """
import threading
from collections import Counter, defaultdict
from zoneinfo import ZoneInfo
from pydantic import PlainSerializer, PrivateAttr, RootModel, field_validator
UNSET, HIDDEN = sentinel("UNSET"), sentinel("HIDDEN")
BERLIN = datetime(2027, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))
PARIS = BERLIN.replace(tzinfo=ZoneInfo("Europe/Paris"))
REPEATED_HOUR = BERLIN.replace(month=10, day=31, hour=2, fold=1)
@record
class Node[T]:
    value: T
    next: Node[T] | None = None
@attrs.frozen
class Tree[T]:
    value: T
    branches: tuple[Branch[T], ...] = ()
@record
class Branch[T]:
    tree: Tree[T]
class Pair[T](NamedTuple):
    first: T
    rest: Pair[T] | None = None
class Single[T](NamedTuple):
    value: T
class Options(TypedDict):
    day: ReadOnly[date]
@record
class Patch:
    name: str | UNSET = UNSET
    options: Options | None = None
@record
class Slot:
    at: datetime
class Meeting(BaseModel, frozen=True):
    at: datetime
class Checked(Meeting):
    @field_validator("at")
    @classmethod
    def check(cls, at):
        return at
class Week(BaseModel, frozen=True):
    first: Meeting
    times: list[datetime] = []
    slots: dict[datetime, Slot] = {}
    root: RootModel[datetime] | None = None
class Visits:
    def __init__(self):
        self.count = 0
class User(BaseModel, frozen=True):
    name: str = ""
    _password: str = ""
    _roles: list[str] = PrivateAttr(default_factory=list)
    _trace: str = PrivateAttr(default_factory=lambda: uuid4().hex)
    _visits: Visits = PrivateAttr(default_factory=Visits)
    _lock: object = PrivateAttr(default_factory=threading.Lock)
"""
STORE = """
class App(Machine):
    values: dict[str, {kind}]
    single: {kind} = {value}
    @command
    def put(self, value: {kind}) -> {kind}:
        self.values["a"] = value
        return value
    @command
    def move(self) -> None:
        self.single = self.values["a"]
"""


@pytest.mark.parametrize(
    "kind, value",
    [
        ("Node[Decimal]", "Node(Decimal(1), Node(Decimal(2)))"),
        ("Tree[date]", "Tree(date.min, (Branch(Tree(date.max)),))"),
        ("Pair[Decimal]", "Pair(Decimal(1), Pair(Decimal(2)))"),
        ("Single[int]", "Single(1)"),
        ("frozendict[tuple[int, str], Decimal]", "frozendict({(1, 'a'): Decimal('1.0')})"),
        ("frozendict[str, int]", "frozendict(b=1, a=2)"),
        ("str | UNSET | HIDDEN", "HIDDEN"),
        ("Patch", "Patch(options={'day': date.min})"),
        ("Meeting", "Meeting(at=BERLIN)"),
        ("Checked", "Checked(at=REPEATED_HOUR)"),
        (
            "Week",
            """Week(first=Meeting(at=PARIS), times=[BERLIN.astimezone(ZoneInfo("UTC")), PARIS,
            BERLIN], slots={BERLIN: Slot(PARIS)}, root=RootModel[datetime](BERLIN))""",
        ),
    ],
)
def test_a_value_is_the_same_everywhere(kind, value):
    program = load(DEFINITIONS + STORE.format(kind=kind, value=value))
    expected, hosts = eval(value, program), [program["App"](), program["App"]()]
    log = EffectsLog(*hosts)

    result = log.call("put", expected)

    hosts.append(restored(program["App"](), log.leader.snapshot(1_000)).machine)
    copies = [result, *(host.values["a"] for host in hosts), *(host.single for host in hosts)]
    assert [repr(expected)] * 7 == list(map(repr, copies))


def test_a_zone_survives_an_edit_of_its_model():
    old = load(DEFINITIONS + STORE.format(kind="Meeting | None", value=None))
    log = EffectsLog(old["App"]())
    log.call("put", old["Meeting"](at=old["BERLIN"]))
    edited = DEFINITIONS.replace(
        "    at: datetime\nclass Checked", "    room: int = 0\n    at: datetime\nclass Checked"
    )
    new = load(edited + STORE.format(kind="Meeting | None", value=None))

    machine = restored(new["App"](), log.leader.snapshot(1_000)).machine

    assert repr(old["BERLIN"]) == repr(machine.values["a"].at)


def test_a_new_kind_of_value_waits_until_all_hosts_can_read_it():
    program = load(DEFINITIONS + STORE.format(kind="int | UNSET", value=0))
    log = EffectsLog(program["App"](), level=UNWRAPPED_TYPES_LEVEL)

    with pytest.raises(NotPlain):
        log.call("put", program["UNSET"])
    log.apply(level_command(WHOLE_VALUES_LEVEL))

    assert program["UNSET"] is log.call("put", program["UNSET"])


def test_a_stored_generic_named_tuple_gets_its_class_with_the_level():
    program = load(DEFINITIONS + STORE.format(kind="Single[int]", value="Single(0)"))
    log = EffectsLog(program["App"](), level=UNWRAPPED_TYPES_LEVEL)
    log.call("put", program["Single"](1))

    log.apply(level_command(WHOLE_VALUES_LEVEL))

    assert 1 == log.leader.machine.values["a"].value


USERS = """
class App(Machine):
    users: dict[int, User] = {{0: User()}}
    queue: list[User] = [User()]
    owner: User = User()
    @command
    def change(self) -> None:
        user = {user}
        {change}
        {store}
"""
PLACES = [
    ("User()", "self.users[1] = user"),
    ("self.users[0]", ""),
    ("self.queue[0]", ""),
    ("self.owner", ""),
]


@pytest.mark.parametrize("change", ["user._password = 'x'", "user._roles.append('admin')"])
@pytest.mark.parametrize("user, store", PLACES)
def test_a_private_attribute_that_would_be_lost_is_refused(user, store, change):
    program = load(DEFINITIONS + USERS.format(user=user, change=change, store=store))

    with pytest.raises(NotPlain, match=r"private attribute User\._(password|roles) would be lost"):
        EffectsLog(program["App"]()).call("change")


@pytest.mark.parametrize("change", ["user._trace = 5", "user._visits.count += 1"])
def test_a_private_attribute_that_no_copy_could_restore_is_refused(change):
    source = USERS.format(user="User()", change=change, store="self.users[1] = user")

    with pytest.raises(NotPlain, match=r"private attribute User\._(trace|visits) would be lost"):
        EffectsLog(load(DEFINITIONS + source)["App"]()).call("change")


@pytest.mark.parametrize("user, store", PLACES)
def test_a_private_attribute_with_a_random_default_keeps_the_value_that_is_set(user, store):
    source = USERS.format(user=user, change="user._trace = 'a \"}'", store=store)
    app = load(DEFINITIONS + source)["App"]
    hosts = [app(), app()]
    log = EffectsLog(*hosts)

    log.call("change")

    hosts.append(restored(load(DEFINITIONS + source)["App"](), log.leader.snapshot(1_000)).machine)
    for host in hosts:
        assert 'a "}' in [each._trace for each in (*host.users.values(), *host.queue, host.owner)]


TOKENS = """
import secrets
class Session(BaseModel, frozen=True):
    user: str = ""
    _id: UUID = PrivateAttr(default_factory=uuid4)
    _salt: bytes = PrivateAttr(default_factory=secrets.token_bytes)
    _codes: list[str]
    def model_post_init(self, _):
        self._codes = [secrets.token_hex(), secrets.token_hex()]
class Visit(BaseModel, frozen=True):
    sessions: tuple[Session, ...]
class Line(BaseModel, frozen=True):
    session: Annotated[Session, PlainSerializer(lambda session: session.user)]
    @field_validator("session", mode="before")
    @classmethod
    def read(cls, session):
        return Session(user=session) if type(session) is str else session
"""


def test_a_random_private_attribute_is_the_same_everywhere():
    source = DEFINITIONS + TOKENS + STORE.format(kind="Visit | None", value=None)
    program = load(source)
    expected, hosts = eval("Visit(sessions=[Session()])", program), [program["App"]() for _ in "ab"]
    log = EffectsLog(*hosts)

    result = log.call("put", expected)

    other = restored(load(source)["App"](), log.leader.snapshot(1_000))
    hosts += other.machine, restored(load(source)["App"](), other.snapshot(1_000)).machine
    for copy in result, *(host.values["a"] for host in hosts):
        assert expected.sessions[0].__pydantic_private__ == copy.sessions[0].__pydantic_private__


def test_a_random_private_attribute_that_cannot_be_stored_is_refused():
    program = load(DEFINITIONS + TOKENS + STORE.format(kind="Line | None", value=None))

    with pytest.raises(NotPlain, match=r"private attribute Session\._id would be lost"):
        EffectsLog(program["App"]()).call("put", eval("Line(session=Session())", program))


DRAWN = """
import itertools, time
coin, seconds = itertools.cycle([0, 0, 0, 0, 1]), [0]
class Model(BaseModel, frozen=True):
    _x: Any = PrivateAttr(default_factory={factory})
"""


@pytest.mark.parametrize(
    "factory",
    ["lambda: 'ab'[next(coin)]", "lambda: seconds[0]", "lambda: BERLIN.replace(second=seconds[0])"],
)
def test_a_private_attribute_on_which_two_copies_agree_by_chance_is_stored(factory):
    source = DRAWN.format(factory=factory) + STORE.format(kind="Model | None", value=None)
    program = load(DEFINITIONS + source)
    log, model = EffectsLog(program["App"]()), program["Model"]()
    log.call("put", model)
    program["seconds"][0] += 1
    log.call("move")

    hosts = [restored(program["App"](), log.leader.snapshot(1_000)).machine for _ in range(5)]

    assert {repr(model._x)} == {repr(host.single._x) for host in hosts}


def test_a_refused_private_attribute_does_not_spoil_older_data():
    source = DRAWN.format(factory="lambda: [uuid4()]") + STORE.format(
        kind="Model | None", value=None
    )
    program = load(DEFINITIONS + source)
    log = EffectsLog(program["App"](), level=UNWRAPPED_TYPES_LEVEL)
    log.call("put", program["Model"]())
    log.apply(level_command(WHOLE_VALUES_LEVEL))

    with pytest.raises(NotPlain, match=r"Model\._x would be lost"):
        log.call("put", program["Model"]())

    host = restored(program["App"](), log.leader.snapshot(1_000)).machine
    assert type(host.values["a"]._x[0]) is program["UUID"]


def test_a_snapshot_does_not_fail_when_the_default_of_a_private_attribute_has_changed():
    source = DRAWN.format(factory="lambda: str(seconds)")
    program = load(DEFINITIONS + source + STORE.format(kind="Model | None", value=None))
    log = EffectsLog(program["App"]())
    log.call("put", program["Model"]())
    program["seconds"][0] += 1

    assert "a" in restored(program["App"](), log.leader.snapshot(1_000)).machine.values


FAMILY = """
class Child(BaseModel, frozen=True):
    name: str
    _id: UUID = PrivateAttr(default_factory=uuid4)
    _parent: Any = None
class Parent(BaseModel, frozen=True):
    children: tuple[Child, ...]
    age: int = 0
    _by_name: dict[str, Child]
    _lock: Any = PrivateAttr(default_factory=threading.Lock)
    _nan: float
    def model_post_init(self, _):
        self._by_name, self._nan = {child.name: child for child in self.children}, float("nan")
        for child in self.children:
            child._parent = self
class App(Machine):
    parents: dict[int, Parent]
    queue: list[Parent]
    @command
    def add(self) -> None:
        self.parents[0] = Parent(children=[Child(name="a"), Child(name="b")]).model_copy()
        self.queue.append(self.parents[0].model_copy(update={"age": 1}))
    @command
    def ages(self) -> int:
        return self.parents[0].age + self.queue[0].age
"""


def test_private_references_to_parts_of_the_value_are_rebuilt():
    program = load(DEFINITIONS + FAMILY)
    log = EffectsLog(program["App"]())

    log.call("add")

    parent = restored(program["App"](), log.leader.snapshot(1_000)).machine.parents[0]
    assert parent._by_name["b"] is parent.children[1]
    assert parent.children[1]._parent is parent
    assert parent.children[1]._id == log.leader.machine.parents[0].children[1]._id


def test_reading_a_model_that_equals_none_of_its_copies_changes_nothing():
    log = EffectsLog(load(DEFINITIONS + FAMILY)["App"]())
    log.call("add")
    stored = dict.get(log.leader.machine.parents, 0)

    assert 1 == log.call("ages")
    assert stored is dict.get(log.leader.machine.parents, 0)


def test_a_private_change_is_noticed_although_eq_ignores_it():
    source = USERS.format(user="self.users[0]", change="user._password = 'x'", store="")
    program = load(DEFINITIONS + source)
    program["User"].__eq__ = lambda self, other: self.name == other.name

    with pytest.raises(NotPlain, match=r"User\._password would be lost"):
        EffectsLog(program["App"]()).call("change")


@pytest.mark.parametrize(
    "declaration",
    ["x: Session = FIRST", "x: Session | None\n    def __init__(self): self.x = FIRST"],
)
def test_an_initial_value_keeps_its_random_private_attribute(declaration):
    program = load(
        f"{DEFINITIONS}{TOKENS}FIRST = Session()\nclass App(Machine):\n    {declaration}"
    )

    log = EffectsLog(program["App"](), program["App"]())

    assert {program["FIRST"]._id} == {node.machine.x._id for node in log.nodes}


def test_hosts_agree_although_each_has_drawn_the_attributes_of_older_data():
    program = load(DEFINITIONS + TOKENS + STORE.format(kind="Session | None", value=None))
    log = EffectsLog(program["App"](), program["App"](), level=UNWRAPPED_TYPES_LEVEL)
    log.call("put", program["Session"]())
    log.apply(level_command(WHOLE_VALUES_LEVEL))
    log.call("move")

    first, second = (node.machine for node in log.nodes)

    assert first.values["a"]._id != second.values["a"]._id
    assert first.single._id == second.single._id
    assert digests_of(first) == digests_of(second)


def digests_of(machine):
    return run_steps(digest_fields(machine, describe_machine(machine, {})))


def test_a_private_attribute_that_each_copy_has_for_itself_is_accepted():
    source = USERS.format(user="self.users.pop(0)", change="", store="self.queue.append(user)")
    log = EffectsLog(load(DEFINITIONS + source)["App"]())

    log.call("change")

    assert 2 == len(log.leader.machine.queue)


@pytest.mark.parametrize(
    "declaration, reason",
    [
        ("words: dict[str, int] = Counter()", "would not remain a Counter"),
        ("words: dict[str, dict[str, int]] = {'a': Counter()}", "would not remain a Counter"),
        ("words: dict[str, list[int]] = defaultdict(list)", "would not remain a defaultdict"),
        ("words: list[str] = deque(maxlen=3)", "would not remain a deque"),
        ("x: Meeting | None\n    def __init__(self): self.x = Meeting(at=BERLIN)", "lose its zone"),
        ("numbers: list[int | complex]", "complex cannot be replicated"),
        ("rows: list[tuple[int, *tuple[str, ...]]]", "cannot be replicated"),
        ("@command\n    def put(self, n: Slot | range) -> None: ...", "range cannot be replicated"),
    ],
)
def test_a_class_that_cannot_work_is_rejected_at_the_start(declaration, reason):
    program = load(f"{DEFINITIONS}class App(Machine):\n    {declaration}")

    with pytest.raises(NotPlain, match=reason):
        EffectsLog(program["App"]())


def test_an_extra_field_that_would_become_text_is_refused():
    model = 'class Open(BaseModel, frozen=True, extra="allow"): pass'
    program = load(DEFINITIONS + model + STORE.format(kind="Open", value="Open(n=[1.5])"))

    with pytest.raises(NotPlain, match="an extra field would arrive"):
        EffectsLog(program["App"]()).call("put", program["Open"](at=program["BERLIN"]))


CACHING = """
from functools import cached_property
class Caching(Meeting):
    _password: str = ""
    @cached_property
    def abroad(self):
        return self.at.astimezone(PARIS.tzinfo)
"""


def test_a_model_whose_cached_property_was_read_is_accepted_unless_it_would_lose_a_part():
    program = load(DEFINITIONS + CACHING + STORE.format(kind="Caching | None", value=None))
    log, value = EffectsLog(program["App"]()), program["Caching"](at=program["BERLIN"])
    expected = repr((value, value.abroad))

    log.call("put", value)

    stored = log.leader.machine.values["a"]
    assert expected == repr((stored, stored.abroad))
    value._password = "x"
    with pytest.raises(NotPlain, match="would be lost"):
        log.call("put", value)


def test_a_stored_set_passes_for_a_set():
    tags = load("class App(Machine):\n tags: set[str] = {'de'}")["App"]().tags

    assert isinstance(tags, set)
    assert b'{"tags":["de"]}' == TypeAdapter(dict).dump_json({"tags": tags})
