"""The API reference: one page for each module with stable names.

The names are those that `tests.released.programs` lists as stable, so the reference cannot miss a
promised name, and shows no internal one. Every name needs a docstring, or an entry under
`Attributes:` in the docstring of its class, unless it overrides a member of another library's
class. A private name in any entry fails the build.
"""

import json
import re
import sqlite3
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Final

import griffe

from tests.released.programs import path_of, stable
from tools.site.docstrings import ShowComputedNames
from tools.site.pages import ROOT, Navigation
from tools.site.references import Definition, private_names, resolve

SOURCE_ROOTS: Final = (ROOT, ROOT / "sim", ROOT / "adapters")
_PACKAGES: Final = ("leto", "leto_sim", "leto_adapters")


def write_api_pages(target: Path) -> Navigation:
    """Write the pages into `target`/api, and return their entries for the navigation."""
    modules = _load_modules()
    promised = _promised_members()
    if undocumented := list(_undocumented_names(modules, promised)):
        raise SystemExit(
            "These public names have no documentation:\n  " + "\n  ".join(undocumented)
        )
    if private := sorted(set(_private_mentions(modules, promised))):
        raise SystemExit("The reference would show private names:\n  " + "\n  ".join(private))
    (target / "api").mkdir()
    for module, names in promised.items():
        page = _render_module(modules[module], names)
        (target / "api" / f"{module}.md").write_text(page)
    return [{module: f"api/{module}.md"} for module in promised]


def _load_modules() -> griffe.ModulesCollection:
    extensions = griffe.load_extensions(ShowComputedNames)
    loader = griffe.GriffeLoader(search_paths=SOURCE_ROOTS, extensions=extensions)
    for package in _PACKAGES:
        loader.load(package)
    return loader.modules_collection


def _promised_members() -> dict[str, dict[str, list[str]]]:
    """Return the promised names of each module, each with the names of its promised members."""
    promised: dict[str, dict[str, list[str]]] = {}
    for line in stable():
        module, _, path = path_of(line).partition(":")
        name, _, member = path.partition(".")
        members = promised.setdefault(module, {}).setdefault(name, [])
        if member:
            members.append(member)
    return promised


def _undocumented_names(
    modules: griffe.ModulesCollection, promised: dict[str, dict[str, list[str]]]
) -> Iterator[str]:
    for module, names in promised.items():
        for name, members in names.items():
            definition = modules[module][name]
            if not definition.docstring:
                yield f"{module}.{name}"
            for member in sorted(members):
                is_foreign = _belongs_to_other_library(getattr(import_module(module), name), member)
                if not is_foreign and not _is_member_documented(definition, member):
                    yield f"{module}.{name}.{member}"


def _belongs_to_other_library(cls: type, member: str) -> bool:
    """Return whether `member` only overrides what a base class of another library documents."""
    if issubclass(cls, sqlite3.Error) and member in {"sqlite_errorcode", "sqlite_errorname"}:
        return True  # `sqlite3` sets these on instances, so its classes do not have them
    return any(
        hasattr(base, member)
        for base in cls.__mro__
        if base.__module__.partition(".")[0] not in _PACKAGES
    )


def _promised_definitions(
    module: griffe.Module, names: dict[str, list[str]]
) -> Iterator[griffe.Object]:
    """Yield a module's promised definitions, with their constructors and promised members."""
    for name, members in names.items():
        yield from _with_members(resolve(module[name]), members)


def _with_members(definition: griffe.Object, members: list[str]) -> Iterator[griffe.Object]:
    """Yield `definition`, and if it is a class, its constructor and these `members`."""
    yield definition
    for name, member in definition.all_members.items() if definition.is_class else ():
        if name == "__init__" or name in members:
            yield resolve(member)


def _private_mentions(
    modules: griffe.ModulesCollection, promised: dict[str, dict[str, list[str]]]
) -> Iterator[str]:
    """Yield each private name that an entry would show, with the path of that entry."""
    for page, names in promised.items():
        for definition in _promised_definitions(modules[page], names):
            yield from (f"{definition.path}: {name}" for name in private_names(definition))


def _is_member_documented(owner: Definition, name: str) -> bool:
    """Return whether the class `owner` or one of its bases documents the member `name`."""
    if _is_enum(owner) and name.isupper():
        return True  # the page shows its value, which is a description
    entry = re.compile(rf"^ +{name}:", re.MULTILINE)
    for cls in (owner, *owner.mro()):
        member = cls.members.get(name)
        if member is not None and member.docstring:
            return True
        if cls.docstring and entry.search(cls.docstring.value):
            return True
    return False


def _is_enum(definition: Definition) -> bool:
    return definition.is_class and any(str(base).endswith("Enum") for base in definition.bases)


def _render_module(module: griffe.Module, names: dict[str, list[str]]) -> str:
    """Return the Markdown page of `module`, with a mkdocstrings directive for each name."""
    blocks = [
        f"# `{module.path}`",
        _directive(module.path, show_root_heading=False, members=[]),
    ]
    for name, members in names.items():
        definition = module[name]
        shown = [
            member.name
            for member in (definition.all_members.values() if members else ())
            if member.name in members and (member.docstring or _is_enum(definition))
        ]
        blocks.append(_directive(f"{module.path}.{name}", show_root_heading=True, members=shown))
    return "\n\n".join(blocks) + "\n"


def _directive(path: str, *, members: list[str], **options: int) -> str:
    """Return the mkdocstrings directive for `path`, with these of its members and options."""
    return f"::: {path}\n    options: {json.dumps({**options, 'members': members or False})}"
