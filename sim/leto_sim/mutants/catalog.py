"""Planted bugs: small changes of real code, each with the property that must notice it.

Their folder belongs to the code that is broken. Its `settings.toml` is a `Settings`; each other
file is a bug, a `MutantSpec`.
"""

import shutil
import tomllib
from collections.abc import Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import TypeVar

import attrs
import cattrs
from cattrs.errors import ClassValidationError

SETTINGS = "settings.toml"
ValueT = TypeVar("ValueT")


class MutantError(Exception):
    """The folder, or a file of it, is not as it should be; or the code has moved."""


@attrs.frozen(kw_only=True)
class LevelSettings:
    """What runs a seed: `module:function`, called with seed, nodes and events at most."""

    run: str
    nodes: tuple[int, ...] = (3,)  # by turns
    events: int = 3_000
    seeds: int = 2_000  # at most


@attrs.frozen(kw_only=True)
class Settings:
    """What all bugs of a folder share. `root` is relative to the folder."""

    root: str
    packages: tuple[str, ...]
    levels: dict[str, LevelSettings]


@attrs.frozen(kw_only=True)
class Replacement:
    """A text that occurs once in a file, and what takes its place."""

    file: str
    old: str
    new: str


@attrs.frozen(kw_only=True)
class MutantSpec:
    """A bug as its file has it. `nodes` and `events` replace those of the level."""

    id: str
    title: str
    origin: str  # the real bug: whose, and where it is told of
    level: str
    caught_by: tuple[str, ...]  # properties; any of them will do
    replacements: tuple[Replacement, ...]
    nodes: tuple[int, ...] | None = None
    events: int | None = None


@attrs.frozen(kw_only=True)
class Mutant:
    name: str  # of its file
    description: MutantSpec
    level: LevelSettings

    @property
    def changed_files(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(change.file for change in self.description.replacements))


@attrs.frozen(kw_only=True)
class MutantCatalog:
    """The bugs of a folder, by name, and the source that they are planted in."""

    root: Path
    packages: tuple[str, ...]
    mutants: tuple[Mutant, ...]

    def find_mismatches(self) -> list[str]:
        """Which texts do not occur exactly once in the source: the code has moved."""
        return [misfit for bug in self.mutants for misfit in _find_mismatches(self.root, bug)]

    def copy_with_mutant(self, bug: Mutant, target: Path) -> None:
        """Copies the packages to `target`, with the bug. Raises `MutantError` for a misfit."""
        for package in self.packages:
            shutil.copytree(self.root / package, target / package, ignore=_build_artifacts)
        for misfit in _find_mismatches(target, bug):
            raise MutantError(misfit)
        for change in bug.description.replacements:
            file = target / change.file
            text = file.read_text(encoding="utf-8")
            file.write_text(text.replace(change.old, change.new), encoding="utf-8")


def read_catalog(folder: Path) -> MutantCatalog:
    """The planted bugs of a folder, and of the folders in it. May raise `MutantError`."""
    path = folder / SETTINGS
    if not path.is_file():
        raise MutantError(f"{folder} has no {SETTINGS}: no planted bugs live there")
    settings = _read_toml(path, Settings)
    bugs: list[Mutant] = []
    for file in sorted(file for file in folder.rglob("*.toml") if file.name != SETTINGS):
        bug = _read_toml(file, MutantSpec)
        if bug.level not in settings.levels:
            raise MutantError(f"{file}: there is no level {bug.level!r} in {SETTINGS}")
        level = settings.levels[bug.level]
        level = attrs.evolve(
            level, nodes=bug.nodes or level.nodes, events=bug.events or level.events
        )
        bugs.append(Mutant(name=file.stem, description=bug, level=level))
    root = (folder / settings.root).resolve()
    return MutantCatalog(root=root, packages=settings.packages, mutants=tuple(bugs))


def _read_toml(file: Path, kind: type[ValueT]) -> ValueT:
    converter = cattrs.Converter(forbid_extra_keys=True)
    try:
        return converter.structure(tomllib.loads(file.read_text(encoding="utf-8")), kind)
    except tomllib.TOMLDecodeError as mistake:
        raise MutantError(f"{file}: {mistake}") from mistake
    except ClassValidationError as mistake:
        reasons = "; ".join(cattrs.transform_error(mistake))
        raise MutantError(f"{file}: {reasons}") from mistake


def _build_artifacts(_folder: str, names: list[str]) -> set[str]:
    """What Python would take instead of the source: a module that was compiled stands beside it."""
    sources = {name.removesuffix(".py") for name in names if name.endswith(".py")}
    compiled = {name for name in names if name.endswith(tuple(EXTENSION_SUFFIXES))}
    return {name for name in compiled if name.partition(".")[0] in sources} | {"__pycache__"}


def _find_mismatches(root: Path, bug: Mutant) -> Iterator[str]:
    for change in bug.description.replacements:
        file = root / change.file
        if not file.is_file():
            yield f"{bug.name}: there is no {change.file}"
        elif (count := file.read_text(encoding="utf-8").count(change.old)) != 1:
            yield f"{bug.name}: a text occurs {count} times in {change.file}, not once"
