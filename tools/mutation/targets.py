"""The packages that can be mutated, each with the tests and levels that may run its mutations."""

from pathlib import Path

import attrs

from leto_sim.levels import ALL_LEVELS
from leto_sim.search.mutants.catalog import MutantCatalog

# The other folders start real nodes, in which mutated code must not run outside a sandbox.
_TESTS_OF_CORE = ("leto", "traces", "paper", "properties", "scenarios")
_TESTS_OF_ADAPTERS = ("leto_adapters", "processes", "journeys", "released")


@attrs.frozen
class Target:
    """A package's folder, with its tests and levels, and the file that records their coverage."""

    package: str
    tests: tuple[str, ...]
    levels: tuple[str, ...]
    index: Path
    needs_sandbox: bool

    @property
    def files(self) -> list[str]:
        return sorted(file.as_posix() for file in Path(self.package).rglob("*.py"))

    def module_name(self, file: str) -> str:
        path = Path(file).relative_to(Path(self.package).parent).with_suffix("")
        return ".".join(path.parts).removesuffix(".__init__")


def read_targets(catalog: MutantCatalog, indexes: Path) -> list[Target]:
    """Return a target for each package. Only the first, the core, is free of I/O."""
    targets = []
    for package in catalog.packages:
        is_core = package == catalog.packages[0]
        covering = [
            name
            for name, level in catalog.settings.levels.items()
            if any(prefix.startswith(f"{package}/") for prefix in level.covers)
        ]
        folders = _TESTS_OF_CORE if is_core else _TESTS_OF_ADAPTERS
        targets.append(
            Target(
                package,
                tests=tuple(f"tests/{name}" for name in folders),
                levels=tuple(ALL_LEVELS if is_core else covering),
                index=indexes / f"{Path(package).name}.index",
                needs_sandbox=not is_core,
            )
        )
    return targets
