"""The API reference: one page for each module whose names Leto promises to keep.

The names are those that `tests.released.programs` checks for compatibility, so the reference cannot
miss a promised name. An alias from an earlier release is listed with its replacement. Every other
name needs a docstring, or an entry under `Attributes:` in the docstring of its class.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import griffe

from tests.released.programs import offered
from tools.site.pages import ROOT, Navigation

SOURCE_ROOTS: Final = (ROOT, ROOT / "sim", ROOT / "adapters")

Definition = griffe.Object | griffe.Alias


def write_api_pages(target: Path) -> Navigation:
    """Write the pages into `target`/api, and return their entries for the navigation."""
    modules = _load_modules()
    promised = _promised_members()
    if undocumented := list(_undocumented_names(modules, promised)):
        raise SystemExit(
            "These public names have no documentation:\n  " + "\n  ".join(undocumented)
        )
    (target / "api").mkdir()
    for module, names in promised.items():
        (target / "api" / f"{module}.md").write_text(_render_module(modules[module], names))
    return [{module: f"api/{module}.md"} for module in promised]


def _load_modules() -> griffe.ModulesCollection:
    loader = griffe.GriffeLoader(search_paths=SOURCE_ROOTS)
    for package in ("leto", "leto_sim", "leto_adapters"):
        loader.load(package)
    return loader.modules_collection


def _promised_members() -> dict[str, dict[str, list[str]]]:
    """Return the promised names of each module, each with the names of its promised members."""
    promised: dict[str, dict[str, list[str]]] = {}
    for line in offered():
        module, _, path = re.split(r"[( ]", line)[0].partition(":")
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
            if _replacement_of(definition):
                continue
            if not definition.docstring:
                yield f"{module}.{name}"
            for member in sorted(members):
                if not _is_member_documented(definition, member):
                    yield f"{module}.{name}.{member}"


def _is_member_documented(owner: Definition, name: str) -> bool:
    """Return whether the class `owner` or one of its bases documents the member `name`."""
    if _is_enum(owner) and name.isupper():
        return True  # the page shows its value, which is a description
    entry = re.compile(rf"^ +{name}:", re.MULTILINE)
    for cls in (owner, *owner.mro()):
        member = cls.members.get(name)
        if member is not None and (member.docstring or _replacement_of(member)):
            return True
        if cls.docstring and entry.search(cls.docstring.value):
            return True
    return False


def _is_enum(definition: Definition) -> bool:
    return definition.is_class and "Enum" in map(str, definition.bases)


def _replacement_of(definition: Definition) -> str | None:
    """Return the current name if `definition` is an alias such as `Dice = Rng`, or else None."""
    if not definition.is_attribute or definition.docstring or definition.annotation:
        return None
    if _is_enum(definition.parent):
        members = definition.parent.attributes.values()
        first = next(member for member in members if member.value == definition.value)
        return None if first.name == definition.name else first.name
    is_set_in_init = definition.labels == {"instance-attribute"}
    is_alias = isinstance(definition.value, griffe.ExprName) and not is_set_in_init
    return definition.value.name if is_alias else None


def _render_module(module: griffe.Module, names: dict[str, list[str]]) -> str:
    """Return the Markdown page of `module`, with a mkdocstrings directive for each name."""
    blocks = [
        "---\nsearch: {boost: 0.1}\n---",  # a search lists the manual's pages first
        f"# `{module.path}`",
        _directive(module.path, show_root_heading=False, members=[]),
    ]
    aliases = []
    for name, members in names.items():
        definition = module[name]
        if replacement := _replacement_of(definition):
            aliases.append(f"| `{name}` | `{replacement}` |")
            continue
        shown = []
        for member in definition.all_members.values() if members else ():
            if member.name not in members:
                continue
            if replacement := _replacement_of(member):
                aliases.append(f"| `{name}.{member.name}` | `{name}.{replacement}` |")
            elif member.docstring or _is_enum(definition):
                shown.append(member.name)
        blocks.append(_directive(f"{module.path}.{name}", show_root_heading=True, members=shown))
    if aliases:
        blocks += ["## Aliases", "These names from earlier releases continue to work."]
        blocks.append("\n".join(["| Alias | Current name |", "|---|---|", *aliases]))
    return "\n\n".join(blocks) + "\n"


def _directive(path: str, *, show_root_heading: bool, members: list[str]) -> str:
    options = f"{{show_root_heading: {show_root_heading}, members: {members or False}}}"
    return f"::: {path}\n    options: {options}"
