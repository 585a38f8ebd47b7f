"""Scenarios as files that a person can read, change and keep: `docs/reference/scenario-files.md`.

Only what differs from the defaults is written, and each fault of the plan is a line. Of the machine
and the clients that a scenario was made with, what has a name in a module is named: classes and
functions. Clients and faults that have none only the test knows, and `leto-sim` refuses such a
scenario. An invariant without a name is left out, since the run is the same without it; unless that
is what was violated.
"""

import re
import sys
import tomllib
from enum import Enum
from importlib import import_module
from inspect import ismethod
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, TypeAlias, TypeVar, cast, get_args, get_origin, get_type_hints

import attrs
import tomli_w

from leto.raft.errors import LetoError
from leto_sim.invariants import Invariant
from leto_sim.levels import LEVELS, Level, level_named, level_of
from leto_sim.parts import Parts
from leto_sim.scenario import AnyScenario
from leto_sim.workloads import CommandWorkload

FORMAT: Final = 1
_KEYS: Final = ("format", "level", "violates", "made_with", "scenario")
# Settings without effect, which older files name.
_RETIRED: Final = "twins loners monitors pairs crowd joins_by_hand newer strangers".split()  # noqa: SIM905
_WORDS: Final = {
    int: "a whole number",
    float: "a number",
    str: "a text in quotes",
    bool: "true or false",
}
_BYTES = "latin-1"  # each byte is one character, whatever the command means
_Table: TypeAlias = dict[str, object]
ValueT = TypeVar("ValueT")


class PartsMissing(Exception):
    """The machine of a scenario, or something else that it was made with, cannot be found."""


@attrs.frozen(kw_only=True)
class NamedInvariant:
    name: str
    holds: str  # `module:name`
    every: int = 1


@attrs.frozen(kw_only=True)
class MadeWith:
    machine: str  # `module:name`, as `draws`, `query` and `model`
    commands: tuple[str, ...] = ()
    draws: str = ""  # draws a command, in place of `commands`
    query: str = ""  # draws a question
    model: str = ""  # a class whose objects need no arguments
    invariants: tuple[NamedInvariant, ...] = ()
    compares_every_content: bool = False
    unnamed: str = ""  # what only the test knows
    left_out: tuple[str, ...] = ()  # invariants that only the test knows
    again: str = ""  # the command that repeats the test

    @classmethod
    def of(cls, parts: Parts, again: str) -> "MadeWith":
        workload = parts.workload if type(parts.workload) is CommandWorkload else None
        commands = () if workload is None else workload.commands
        draws = _name_of(commands) if callable(commands) else ""
        query = "" if workload is None else _name_of(workload.query)
        model = "" if workload is None or workload.model is None else _class_of(workload.model)
        names = [(invariant, _name_of(invariant.holds)) for invariant in parts.invariants]
        is_known = workload is not None and (
            (not callable(commands) or draws)
            and (workload.query is None or query)
            and (workload.model is None or model)
        )
        machine = _name_of(parts.machine)
        unnamed = {
            "a machine that has no name in a module": not machine,
            "clients of its own": not is_known,
            "faults": parts.faults,
        }
        return cls(
            machine=machine or repr(parts.machine),
            commands=() if callable(commands) else tuple(one.decode(_BYTES) for one in commands),
            draws=draws,
            query=query,
            model=model,
            invariants=tuple(
                NamedInvariant(name=invariant.name, holds=name, every=invariant.every)
                for invariant, name in names
                if name
            ),
            compares_every_content=parts.compares_every_content,
            unnamed=", ".join(what for what, is_there in unnamed.items() if is_there),
            left_out=tuple(invariant.name for invariant, name in names if not name),
            again=again,
        )

    def check(self, violates: str | None) -> None:
        """Raises `PartsMissing` if only the test can show that violation."""
        missing = self.unnamed
        if violates in self.left_out:
            missing = f"the invariant {violates!r}, a function without a name in a module"
        if missing:
            repeat = f"; repeat its test: {self.again}" if self.again else ""
            raise PartsMissing(
                f"leto-sim cannot run this scenario: it was made with {missing},"
                f" which only its test knows{repeat}"
            )

    def find(self) -> Parts:
        commands = [command.encode(_BYTES) for command in self.commands]
        return Parts(
            machine=_found(self.machine),
            workload=CommandWorkload(
                commands=_found(self.draws) if self.draws else commands,
                query=_found(self.query) if self.query else None,
                model=_found(self.model)() if self.model else None,
            ),
            invariants=tuple(
                Invariant(one.name, _found(one.holds), one.every) for one in self.invariants
            ),
            compares_every_content=self.compares_every_content,
        )


def _name_of(value: object) -> str:
    """Where another process finds a class or function; empty if nowhere."""
    module, name = getattr(value, "__module__", "__main__"), getattr(value, "__qualname__", "<")
    is_unnamed = module == "__main__" or "<" in name or ismethod(value)
    return "" if is_unnamed else f"{module}:{name}"


def _class_of(value: object) -> str:
    """The class of an object, if any other that is made of it is equal to this one."""
    kind = type(value)
    try:
        return _name_of(kind) if vars(kind()) == vars(value) else ""
    except TypeError:  # it needs arguments, or has slots
        return ""


def _found(name: str) -> Any:  # noqa: ANN401 - a person may have written any name
    """Looks where Python does, in the folder where we are, and in the folders there."""
    module, _, path = name.partition(":")
    top, here = module.partition(".")[0], Path.cwd()
    for folder in (here, *sorted(here.iterdir())):
        if (folder / f"{top}.py").is_file() or (folder / top).is_dir():
            sys.path.append(str(folder))
    try:
        return attrgetter(path)(import_module(module))
    except (ImportError, AttributeError, ValueError) as error:
        raise PartsMissing(
            f"leto-sim cannot import {name}, which this scenario was made with ({error}): start"
            " leto-sim in the folder of that module, or name the folder in PYTHONPATH"
        ) from error


class WrongScenarioFile(ValueError):
    """What a person wrote is not a scenario; the message says which key, and what is allowed."""


@attrs.frozen(kw_only=True)
class SavedScenario:
    level: str
    scenario: AnyScenario
    violates: str | None = None  # the property that it was kept for
    made_with: MadeWith | None = None  # the machine and its clients, unless they are Leto's own

    def find_level(self) -> Level[Any]:
        """With the machine and clients of the scenario; `PartsMissing` if they are not found."""
        level = level_named(self.level)
        if self.made_with is None:
            return level
        self.made_with.check(self.violates)
        return level.with_parts(self.made_with.find())


def saved_scenario(
    scenario: AnyScenario, parts: Parts, *, violates: str | None = None, again: str = ""
) -> SavedScenario:
    """What to keep of a run with these parts. `again` is the command that repeats its test."""
    level = level_of(scenario)
    is_usual = parts == level.usual_parts(scenario)
    made_with = None if is_usual else MadeWith.of(parts, again)
    return SavedScenario(
        level=level.name, scenario=scenario, violates=violates, made_with=made_with
    )


def write_scenario(saved: SavedScenario) -> str:
    head: _Table = {"format": FORMAT, **_plain(saved)}
    scenario = cast("_Table", head.pop("scenario"))
    plan = cast("list[_Table]", scenario.pop("plan", []))
    simple = {key: value for key, value in scenario.items() if not isinstance(value, dict)}
    tables = {key: value for key, value in scenario.items() if key not in simple}
    faults = "".join(f"    {{ {_in_a_line(fault)} }},\n" for fault in plan)
    plan_lines = f"plan = [\n{faults}]\n" if plan else ""
    keys, opening, arrays = tomli_w.dumps({"scenario": simple}).partition("\n[[")  # of tables
    parts = [tomli_w.dumps(head), keys + plan_lines + opening + arrays]
    if tables:
        parts.append(tomli_w.dumps({"scenario": tables}))
    return "\n".join(parts)


def _in_a_line(table: _Table) -> str:
    """An inline table may hold no line breaks between its keys, which arrays are written with."""
    texts = (tomli_w.dumps({key: value}).splitlines() for key, value in table.items())
    return ", ".join(" ".join(line.strip() for line in lines) for lines in texts)


def read_scenario(text: str) -> SavedScenario:
    """Raises `WrongScenarioFile`."""
    try:
        return _read(text)
    except RecursionError:
        raise WrongScenarioFile("not a scenario: its values are nested too deeply") from None


def _read(text: str) -> SavedScenario:
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise WrongScenarioFile(f"not TOML: {error}") from error
    except ValueError:  # Python reads 4,300 digits
        long = re.search(r"\d{4301}", text)
        line = text.count("\n", 0, long.start() if long else 0) + 1
        raise WrongScenarioFile(f"a number has too many digits (at line {line})") from None
    for key in table:
        if key not in _KEYS:
            raise WrongScenarioFile(f"{key}: no such key; there are {', '.join(_KEYS)}")
    if table.get("format") != FORMAT:
        raise WrongScenarioFile(f"format: must be {FORMAT}, not {table.get('format')!r}")
    level, violates = table.get("level"), table.get("violates")
    if not isinstance(level, str) or level not in LEVELS:
        raise WrongScenarioFile(f"level: must be one of {', '.join(LEVELS)}, not {level!r}")
    if not isinstance(table.get("scenario"), dict):
        raise WrongScenarioFile("scenario: must be a table that begins with [scenario]")
    if not (violates is None or isinstance(violates, str)):
        raise WrongScenarioFile(f"violates: must be a property's name, not {violates!r}")
    return SavedScenario(
        level=level,
        scenario=_structured("scenario", table, level_named(level).scenario_type),
        violates=violates,
        made_with=_structured("made_with", table, MadeWith) if "made_with" in table else None,
    )


def _structured(key: str, table: _Table, kind: type[ValueT]) -> ValueT:
    wrong: list[str] = []
    value = _value_of(table[key], kind, key, wrong)
    if wrong:
        raise WrongScenarioFile("\n".join(wrong))
    return cast("ValueT", value)


def _value_of(value: object, kind: Any, path: str, wrong: list[str]) -> object:  # noqa: ANN401
    """The value as that type has it; `wrong` gets what is not. Nothing is converted silently."""
    if attrs.has(kind):
        is_planned = [field.name for field in attrs.fields(kind)] == ["at_us", "fault"]
        return (_planned_fault if is_planned else _fields)(value, kind, path, wrong)
    if get_origin(kind) is tuple and isinstance(value, list):
        of_item, *more = get_args(kind)
        kinds = [of_item] * len(value) if more == [...] else [of_item, *more]
        if len(kinds) == len(value):
            items = enumerate(zip(value, kinds, strict=True))
            return tuple(_value_of(item, of, f"{path}[{at}]", wrong) for at, (item, of) in items)
    if isinstance(kind, type) and issubclass(kind, Enum):
        allowed = [member.value for member in kind]
        if value in allowed:
            return kind(value)
        words = f"one of {', '.join(map(repr, allowed))}"
    elif type(value) is kind:
        return value
    elif kind is float and isinstance(value, int) and not isinstance(value, bool):
        return float(value)
    else:
        words = _WORDS.get(kind, "an array")
    wrong.append(f"{path}: must be {words}, not {value!r}")
    return None


def _fields(value: object, kind: type, path: str, wrong: list[str]) -> object:
    fields = {field.name: field for field in attrs.fields(kind) if field.init}
    names, known = ", ".join(fields) or "none", len(wrong)
    if not isinstance(value, dict):
        wrong.append(f"{path}: must be a table of {names}, not {value!r}")
        return None
    if unknown := sorted(set(value) - {*fields, *_RETIRED}):
        wrong.append(f"{path}: no such key: {', '.join(unknown)}; there are {names}")
    types, given = get_type_hints(kind), dict[str, object]()
    for name, field in fields.items():
        if name in value:
            given[name] = _value_of(value[name], types[name], f"{path}.{name}", wrong)
        elif field.default is attrs.NOTHING:
            wrong.append(f"{path}.{name}: {name} is missing")
    try:
        return kind(**given) if len(wrong) == known else None
    except (ValueError, LetoError) as error:
        wrong.append(f"{path}: {error}")
        return None


def _planned_fault(value: object, kind: type, path: str, wrong: list[str]) -> object:
    kinds = {each.__name__: each for each in get_args(get_type_hints(kind)["fault"])}
    table = dict(value) if isinstance(value, dict) else {}
    at_us, name = table.pop("at_us", None), table.pop("fault", None)
    if not isinstance(value, dict):
        wrong.append(f"{path}: must be a table with at_us and fault, not {value!r}")
    elif type(at_us) is not int:
        wrong.append(f"{path}: at_us must be a whole number, not {at_us!r}")
    elif not isinstance(name, str) or name not in kinds:
        wrong.append(f"{path}: fault must be one of {', '.join(kinds)}, not {name!r}")
    else:
        return kind(at_us, _fields(table, kinds[name], path, wrong))
    return None


def _plain(value: object) -> Any:  # noqa: ANN401
    """As a file has it: only what differs from the defaults."""
    if isinstance(value, tuple):
        return [_plain(item) for item in value]
    cls: type = type(value)
    if not attrs.has(cls):
        return value.value if isinstance(value, Enum) else value
    table = {}
    for field in attrs.fields(cls):
        factory, given = getattr(field.default, "factory", None), getattr(value, field.name)
        if field.init and given != (factory() if callable(factory) else field.default):
            table[field.name] = _plain(given)
    if list(table) == ["at_us", "fault"]:
        fault = type(getattr(value, "fault")).__name__  # noqa: B009 - each level has its own class
        return {"at_us": table["at_us"], "fault": fault} | table["fault"]
    return table
