"""A host's copy of the user's project.

A project finds its files through `__file__`, as in `BASE_DIR = Path(__file__).parent`. So a
program's modules are told that they lie in the copy, and all paths that they derive lead there,
also for C code. Their code still comes from the real files, to which tracebacks refer.
"""

import stat
from collections.abc import Collection
from fnmatch import fnmatchcase
from pathlib import Path
from types import ModuleType
from typing import Final

import attrs

from leto_sim.reports.artifacts import FOLDER

_ALWAYS_IGNORED: Final = (".git", ".hg", ".hypothesis", "__pycache__", "node_modules", FOLDER)
_TOOL_MARKERS: Final = ("CACHEDIR.TAG", "conda-meta", "pyvenv.cfg")  # of caches and environments


@attrs.frozen
class Project:
    """The real directory of a project, and the host's directory that has its copy."""

    original: Path
    copy: Path

    def copy_files(self, ignore: Collection[str]) -> None:
        """Copy all files except those whose name or relative path matches a pattern in `ignore`.

        A symbolic link is replaced by its target, so that no write can reach a real file.
        """
        patterns = [*_ALWAYS_IGNORED, *(pattern.rstrip("/") for pattern in ignore)]
        # Neither a cycle of links nor the hosts' own directories may be entered.
        pending = [(self.original, {self.original, *self.original.parents, self.copy.parent})]
        for directory, excluded in pending:
            for source in sorted(directory.iterdir()):
                relative = source.relative_to(self.original)
                target = self.copy / relative
                if _matches(relative, patterns):
                    continue
                if source.is_file():
                    target.unlink(missing_ok=True)
                    target.write_bytes(source.read_bytes())
                    target.chmod(0o755 if source.stat().st_mode & stat.S_IXUSR else 0o644)
                elif _is_project_directory(source) and source.resolve() not in excluded:
                    target.mkdir(exist_ok=True)
                    pending.append((source, excluded | {source.resolve()}))

    def to_copy(self, path: str) -> str:
        """Return where a path of the project is in the copy. Other paths stay as they are."""
        for form in (Path(path), Path(path).resolve()):
            if form.is_relative_to(self.original) and not form.is_relative_to(self.copy):
                return str(self.copy / form.relative_to(self.original))
        return path

    def to_original(self, path: str) -> str:
        """Return where a path in the copy is in the project. Other paths stay as they are."""
        if Path(path).is_relative_to(self.copy):
            return str(self.original / Path(path).relative_to(self.copy))
        return path

    def relocate(self, module: ModuleType) -> None:
        """Tell a module of the project, before it is executed, that it lies in the copy."""
        spec = module.__spec__
        if spec is not None and spec.origin is not None and spec.has_location:
            module.__file__ = spec.origin = self.to_copy(spec.origin)
            if spec.submodule_search_locations is not None:
                locations = [*map(self.to_copy, spec.submodule_search_locations)]
                module.__path__ = spec.submodule_search_locations = locations


def _matches(path: Path, patterns: Collection[str]) -> bool:
    return any(
        fnmatchcase(name, pattern) for pattern in patterns for name in (path.name, str(path))
    )


def _is_project_directory(path: Path) -> bool:
    return path.is_dir() and not any((path / marker).exists() for marker in _TOOL_MARKERS)
