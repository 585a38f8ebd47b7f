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
from leto_sim.scenario import AnyScenario
from leto_sim.system_under_test import SystemUnderTest
from leto_sim.workloads import CommandWorkload

FORMAT: Final = 1
_KEYS: Final = ("format", "level", "violates", "made_with", "scenario")
# Settings without effect, which older files name.
_OBSOLETE_KEYS: Final = "twins loners monitors pairs crowd joins_by_hand newer strangers".split()  # noqa: SIM905
_TYPE_DESCRIPTIONS: Final = {
    int: "a whole number",
    float: "a number",
    str: "a text in quotes",
    bool: "true or false",
}
_BYTES_ENCODING = "latin-1"  # each byte is one character, whatever the command means
_Table: TypeAlias = dict[str, object]
ValueT = TypeVar("ValueT")


class SystemNotFound(Exception):
    """The machine of a scenario, or something else that it was made with, cannot be found."""


@attrs.frozen(kw_only=True)
class NamedInvariant:
    name: str
    holds: str  # `module:name`
    every: int = 1


@attrs.frozen(kw_only=True)
class SystemSpec:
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
    def from_system(cls, parts: SystemUnderTest, again: str) -> "SystemSpec":
        workload = parts.workload if type(parts.workload) is CommandWorkload else None
        commands = () if workload is None else workload.commands
        draws = _import_path_of(commands) if callable(commands) else ""
        query = "" if workload is None else _import_path_of(workload.query)
        model = "" if workload is None or workload.model is None else _class_path_of(workload.model)
        names = [(invariant, _import_path_of(invariant.holds)) for invariant in parts.invariants]
        is_known = workload is not None and (
            (not callable(commands) or draws)
            and (workload.query is None or query)
            and (workload.model is None or model)
        )
        machine = _import_path_of(parts.machine)
        unnamed = {
            "a machine that has no name in a module": not machine,
            "clients of its own": not is_known,
            "faults": parts.faults,
        }
        return cls(
            machine=machine or repr(parts.machine),
            commands=()
            if callable(commands)
            else tuple(one.decode(_BYTES_ENCODING) for one in commands),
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

    def check_reproducible(self, violates: str | None) -> None:
        """Raises `SystemNotFound` if only the test can show that violation."""
        missing = self.unnamed
        if violates in self.left_out:
            missing = f"the invariant {violates!r}, a function without a name in a module"
        if missing:
            repeat = f"; repeat its test: {self.again}" if self.again else ""
            raise SystemNotFound(
                f"leto-sim cannot run this scenario: it was made with {missing},"
                f" which only its test knows{repeat}"
            )

    def load(self) -> SystemUnderTest:
        commands = [command.encode(_BYTES_ENCODING) for command in self.commands]
        return SystemUnderTest(
            machine=_import_name(self.machine),
            workload=CommandWorkload(
                commands=_import_name(self.draws) if self.draws else commands,
                query=_import_name(self.query) if self.query else None,
                model=_import_name(self.model)() if self.model else None,
            ),
            invariants=tuple(
                Invariant(one.name, _import_name(one.holds), one.every) for one in self.invariants
            ),
            compares_every_content=self.compares_every_content,
        )


def _import_path_of(value: object) -> str:
    """Where another process finds a class or function; empty if nowhere."""
    module, name = getattr(value, "__module__", "__main__"), getattr(value, "__qualname__", "<")
    is_unnamed = module == "__main__" or "<" in name or ismethod(value)
    return "" if is_unnamed else f"{module}:{name}"


def _class_path_of(value: object) -> str:
    """The class of an object, if any other that is made of it is equal to this one."""
    kind = type(value)
    try:
        return _import_path_of(kind) if vars(kind()) == vars(value) else ""
    except TypeError:  # it needs arguments, or has slots
        return ""


def _import_name(name: str) -> Any:  # noqa: ANN401 - a person may have written any name
    """Looks where Python does, in the folder where we are, and in the folders there."""
    module, _, path = name.partition(":")
    top, here = module.partition(".")[0], Path.cwd()
    for folder in (here, *sorted(here.iterdir())):
        if (folder / f"{top}.py").is_file() or (folder / top).is_dir():
            sys.path.append(str(folder))
    try:
        return attrgetter(path)(import_module(module))
    except (ImportError, AttributeError, ValueError) as error:
        raise SystemNotFound(
            f"leto-sim cannot import {name}, which this scenario was made with ({error}): start"
            " leto-sim in the folder of that module, or name the folder in PYTHONPATH"
        ) from error


class InvalidScenarioFile(ValueError):
    """What a person wrote is not a scenario; the message says which key, and what is allowed."""


@attrs.frozen(kw_only=True)
class SavedScenario:
    level: str
    scenario: AnyScenario
    violates: str | None = None  # the property that it was kept for
    made_with: SystemSpec | None = None  # the machine and its clients, unless they are Leto's own

    def find_level(self) -> Level[Any]:
        """With the machine and clients of the scenario; `SystemNotFound` if they are not found."""
        level = level_named(self.level)
        if self.made_with is None:
            return level
        self.made_with.check_reproducible(self.violates)
        return level.with_system(self.made_with.load())


def make_saved_scenario(
    scenario: AnyScenario,
    parts: SystemUnderTest,
    *,
    violates: str | None = None,
    rerun_command: str = "",
) -> SavedScenario:
    """What to keep of a run with these parts. `again` is the command that repeats its test."""
    level = level_of(scenario)
    is_usual = parts == level.default_system(scenario)
    made_with = None if is_usual else SystemSpec.from_system(parts, rerun_command)
    return SavedScenario(
        level=level.name, scenario=scenario, violates=violates, made_with=made_with
    )


def write_scenario(saved: SavedScenario) -> str:
    head: _Table = {"format": FORMAT, **_to_toml_value(saved)}
    scenario = cast("_Table", head.pop("scenario"))
    plan = cast("list[_Table]", scenario.pop("plan", []))
    simple = {key: value for key, value in scenario.items() if not isinstance(value, dict)}
    tables = {key: value for key, value in scenario.items() if key not in simple}
    faults = "".join(f"    {{ {_format_inline_table(fault)} }},\n" for fault in plan)
    plan_lines = f"plan = [\n{faults}]\n" if plan else ""
    keys, opening, arrays = tomli_w.dumps({"scenario": simple}).partition("\n[[")  # of tables
    parts = [tomli_w.dumps(head), keys + plan_lines + opening + arrays]
    if tables:
        parts.append(tomli_w.dumps({"scenario": tables}))
    return "\n".join(parts)


def _format_inline_table(table: _Table) -> str:
    """An inline table may hold no line breaks between its keys, which arrays are written with."""
    texts = (tomli_w.dumps({key: value}).splitlines() for key, value in table.items())
    return ", ".join(" ".join(line.strip() for line in lines) for lines in texts)


def read_scenario(text: str) -> SavedScenario:
    """Raises `InvalidScenarioFile`."""
    try:
        return _parse_scenario(text)
    except RecursionError:
        raise InvalidScenarioFile("not a scenario: its values are nested too deeply") from None


def _parse_scenario(text: str) -> SavedScenario:
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise InvalidScenarioFile(f"not TOML: {error}") from error
    except ValueError:  # Python reads 4,300 digits
        long = re.search(r"\d{4301}", text)
        line = text.count("\n", 0, long.start() if long else 0) + 1
        raise InvalidScenarioFile(f"a number has too many digits (at line {line})") from None
    for key in table:
        if key not in _KEYS:
            raise InvalidScenarioFile(f"{key}: no such key; there are {', '.join(_KEYS)}")
    if table.get("format") != FORMAT:
        raise InvalidScenarioFile(f"format: must be {FORMAT}, not {table.get('format')!r}")
    level, violates = table.get("level"), table.get("violates")
    if not isinstance(level, str) or level not in LEVELS:
        raise InvalidScenarioFile(f"level: must be one of {', '.join(LEVELS)}, not {level!r}")
    if not isinstance(table.get("scenario"), dict):
        raise InvalidScenarioFile("scenario: must be a table that begins with [scenario]")
    if not (violates is None or isinstance(violates, str)):
        raise InvalidScenarioFile(f"violates: must be a property's name, not {violates!r}")
    return SavedScenario(
        level=level,
        scenario=_parse_section("scenario", table, level_named(level).scenario_type),
        violates=violates,
        made_with=_parse_section("made_with", table, SystemSpec) if "made_with" in table else None,
    )


def _parse_section(key: str, table: _Table, kind: type[ValueT]) -> ValueT:
    wrong: list[str] = []
    value = _parse_value(table[key], kind, key, wrong)
    if wrong:
        raise InvalidScenarioFile("\n".join(wrong))
    return cast("ValueT", value)


def _parse_value(value: object, kind: Any, path: str, wrong: list[str]) -> object:  # noqa: ANN401
    """The value as that type has it; `wrong` gets what is not. Nothing is converted silently."""
    if attrs.has(kind):
        is_planned = [field.name for field in attrs.fields(kind)] == ["at_us", "fault"]
        return (_parse_planned_fault if is_planned else _parse_fields)(value, kind, path, wrong)
    if get_origin(kind) is tuple and isinstance(value, list):
        of_item, *more = get_args(kind)
        kinds = [of_item] * len(value) if more == [...] else [of_item, *more]
        if len(kinds) == len(value):
            items = enumerate(zip(value, kinds, strict=True))
            return tuple(_parse_value(item, of, f"{path}[{at}]", wrong) for at, (item, of) in items)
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
        words = _TYPE_DESCRIPTIONS.get(kind, "an array")
    wrong.append(f"{path}: must be {words}, not {value!r}")
    return None


def _parse_fields(value: object, kind: type, path: str, wrong: list[str]) -> object:
    fields = {field.name: field for field in attrs.fields(kind) if field.init}
    names, known = ", ".join(fields) or "none", len(wrong)
    if not isinstance(value, dict):
        wrong.append(f"{path}: must be a table of {names}, not {value!r}")
        return None
    if unknown := sorted(set(value) - {*fields, *_OBSOLETE_KEYS}):
        wrong.append(f"{path}: no such key: {', '.join(unknown)}; there are {names}")
    types, given = get_type_hints(kind), dict[str, object]()
    for name, field in fields.items():
        if name in value:
            given[name] = _parse_value(value[name], types[name], f"{path}.{name}", wrong)
        elif field.default is attrs.NOTHING:
            wrong.append(f"{path}.{name}: {name} is missing")
    try:
        return kind(**given) if len(wrong) == known else None
    except (ValueError, LetoError) as error:
        wrong.append(f"{path}: {error}")
        return None


def _parse_planned_fault(value: object, kind: type, path: str, wrong: list[str]) -> object:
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
        return kind(at_us, _parse_fields(table, kinds[name], path, wrong))
    return None


def _to_toml_value(value: object) -> Any:  # noqa: ANN401
    """As a file has it: only what differs from the defaults."""
    if isinstance(value, tuple):
        return [_to_toml_value(item) for item in value]
    cls: type = type(value)
    if not attrs.has(cls):
        return value.value if isinstance(value, Enum) else value
    table = {}
    for field in attrs.fields(cls):
        factory, given = getattr(field.default, "factory", None), getattr(value, field.name)
        if field.init and given != (factory() if callable(factory) else field.default):
            table[field.name] = _to_toml_value(given)
    if list(table) == ["at_us", "fault"]:
        fault = type(getattr(value, "fault")).__name__  # noqa: B009 - each level has its own class
        return {"at_us": table["at_us"], "fault": fault} | table["fault"]
    return table
