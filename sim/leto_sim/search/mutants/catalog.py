"""The catalog of mutants: small bugs planted in real code, and the properties that catch them.

The mutants' folder is kept with the code under test. Its `settings.toml` holds a `HuntSettings`,
and every other TOML file a `MutantSpec`.
"""

import shutil
import tomllib
from collections.abc import Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Final

import attrs
import cattrs
from cattrs.errors import ClassValidationError

SETTINGS = "settings.toml"

# All files share it, because it generates code for each class that it meets.
_CONVERTER: Final = cattrs.Converter(forbid_extra_keys=True)


class MutantError(Exception):
    """An invalid mutants folder or file, or a mutant that no longer fits the source."""


@attrs.frozen(kw_only=True)
class LevelSettings:
    """The way to run seeds at one level."""

    name: str = ""  # set from the level's key in the settings
    run: str = ""  # `module:function(seed, nodes, events)`; by default `leto-sim`'s level `name`
    covers: tuple[str, ...] = ()  # it also hunts all bugs in files whose paths start like this
    nodes: tuple[int, ...] = (3,)  # cluster sizes, used in rotation; 0 lets the seed choose
    events: int = 3_000
    seeds: int = 2_000  # the most seeds to try


@attrs.frozen(kw_only=True)
class HuntSettings:
    """The settings that all mutants of a folder share.

    Attributes:
        root: The folder of the source, relative to that of the mutants.
        packages: The folders of the packages in which bugs are planted, relative to `root`.
        levels: The levels that search for bugs, by name.
        output_files: The starts of the paths of files that only format logs, metrics or help.
            Mechanical mutations leave them out.
        output_calls: The names of functions that only do so. Their calls are left out, too.
    """

    root: str
    packages: tuple[str, ...]
    levels: dict[str, LevelSettings]
    output_files: tuple[str, ...] = ()
    output_calls: tuple[str, ...] = ()


@attrs.frozen(kw_only=True)
class SourceEdit:
    """An edit of a source file. `old` must occur in it exactly once."""

    file: str
    old: str
    new: str


@attrs.frozen(kw_only=True)
class MutantSpec:
    """The content of a mutant's file. `nodes` and `events` override the level's settings."""

    id: str
    title: str
    origin: str  # the real bug that it imitates, with a reference
    level: str
    caught_by: tuple[str, ...] | None = None  # see `MutantOutcome.is_expected`
    replacements: tuple[SourceEdit, ...]
    nodes: tuple[int, ...] | None = None
    events: int | None = None
    survives: str = ""  # why the simulator does not find it yet, if that is known to be so


@attrs.frozen(kw_only=True)
class Mutant:
    """A planted bug, with the effective settings for running it."""

    name: str  # the stem of its file's name
    description: MutantSpec
    level: LevelSettings
    covering_levels: tuple[LevelSettings, ...] = ()  # the other levels that cover its files
    is_mechanical: bool = False

    @property
    def changed_files(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(change.file for change in self.description.replacements))


@attrs.frozen(kw_only=True)
class MutantCatalog:
    """The mutants of a folder, and the source packages in which they are planted."""

    root: Path
    settings: HuntSettings
    mutants: tuple[Mutant, ...]

    @property
    def packages(self) -> tuple[str, ...]:
        return self.settings.packages

    def find_mismatches(self) -> list[str]:
        """Return a message for each replacement that no longer fits the source."""
        return [mismatch for bug in self.mutants for mismatch in _find_mismatches(self.root, bug)]

    def copy_with_mutant(self, bug: Mutant, target: Path) -> None:
        """Copy the packages to `target`, and plant the bug; raise `MutantError` on a mismatch."""
        for package in self.packages:
            shutil.copytree(self.root / package, target / package, ignore=_build_artifacts)
        for mismatch in _find_mismatches(target, bug):
            raise MutantError(mismatch)
        for replacement in bug.description.replacements:
            file = target / replacement.file
            text = file.read_text(encoding="utf-8")
            file.write_text(text.replace(replacement.old, replacement.new), encoding="utf-8")
            for cached in file.parent.glob(f"__pycache__/{file.stem}.*"):
                cached.unlink()


def read_catalog(folder: Path) -> MutantCatalog:
    """Read the mutants in a folder and its subfolders. May raise `MutantError`.

    Each mutant gets the settings of its own simulation level, with its overrides. It also gets the
    covering levels: the others whose `covers` prefixes match a file that it changes.
    """
    path = folder / SETTINGS
    if not path.is_file():
        raise MutantError(f"{folder} has no {SETTINGS}: it is not a folder of planted bugs")
    settings = _read_toml(path, HuntSettings)
    levels = {name: attrs.evolve(level, name=name) for name, level in settings.levels.items()}
    settings = attrs.evolve(settings, levels=levels)
    mutants: list[Mutant] = []
    for file in sorted(file for file in folder.rglob("*.toml") if file.name != SETTINGS):
        spec = _read_toml(file, MutantSpec)
        if spec.level not in settings.levels:
            raise MutantError(f"{file}: there is no level {spec.level!r} in {SETTINGS}")
        level = levels[spec.level]
        level = attrs.evolve(
            level, nodes=spec.nodes or level.nodes, events=spec.events or level.events
        )
        covering = tuple(
            other_level
            for other_level in levels.values()
            if other_level.name != spec.level
            and any(change.file.startswith(other_level.covers) for change in spec.replacements)
        )
        mutants.append(
            Mutant(name=file.stem, description=spec, level=level, covering_levels=covering)
        )
    root = (folder / settings.root).resolve()
    return MutantCatalog(root=root, settings=settings, mutants=tuple(mutants))


def _read_toml[ValueT](file: Path, cls: type[ValueT]) -> ValueT:
    """Read a TOML file as an instance of `cls`, or raise `MutantError`."""
    try:
        return _CONVERTER.structure(tomllib.loads(file.read_text(encoding="utf-8")), cls)
    except tomllib.TOMLDecodeError as error:
        raise MutantError(f"{file}: {error}") from error
    except ClassValidationError as error:
        reasons = "; ".join(cattrs.transform_error(error))
        raise MutantError(f"{file}: {reasons}") from error


def _build_artifacts(_folder: str, names: list[str]) -> set[str]:
    """Return the names not to copy: compiled modules that would shadow the source.

    Bytecode is copied, because compiling all of it takes longer than many searches.
    """
    sources = {name.removesuffix(".py") for name in names if name.endswith(".py")}
    compiled = {name for name in names if name.endswith(tuple(EXTENSION_SUFFIXES))}
    return {name for name in compiled if name.partition(".")[0] in sources}


def _find_mismatches(root: Path, mutant: Mutant) -> Iterator[str]:
    """Yield a message for each replacement whose old text does not occur exactly once."""
    for replacement in mutant.description.replacements:
        file = root / replacement.file
        if not file.is_file():
            yield f"{mutant.name}: there is no {replacement.file}"
        elif (count := file.read_text(encoding="utf-8").count(replacement.old)) != 1:
            yield f"{mutant.name}: the text to replace occurs {count} times in {replacement.file}, not once"
