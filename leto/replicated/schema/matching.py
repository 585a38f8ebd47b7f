"""The correspondence between the members of one type in several versions of a program.

Members correspond by name. A name that has vanished was *renamed* if a new name has its position
and its type, or in an enum, its value. That rule compares consecutive versions only. Otherwise a
field that is removed in one deploy would pass its data to one that a later deploy adds.

Stored histories are read by this rule, so it never changes. A new version must confirm what the
rule finds; see `renames`.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

import attrs

from leto.replicated.schema.model import (
    ENUMS,
    UNIONS,
    Definition,
    Kind,
    Member,
    Schema,
    format_shape,
)


class Version(NamedTuple):
    """A type as one version of the program defines it."""

    schema: Schema
    definition: Definition


@attrs.frozen
class Match:
    """What has become of the members of a type, from the writer's version to the reader's.

    Attributes:
        targets: The reader's member for each name of the writer that has one.
        added: For each other name of the reader, the member as it was first defined.
        returned: The names that one deploy has removed, and a later one has put back unchanged.
    """

    targets: dict[str, Member]
    added: dict[str, tuple[Schema, Member]]
    returned: list[str]

    def has_same_effect(self, other: Match) -> bool:
        """Return whether two matches of the same writer and reader give the same data."""
        return self.targets == other.targets and all(
            member.value == other.added[name][1].value for name, (_, member) in self.added.items()
        )


def match_members(versions: Sequence[Version]) -> Match:
    """Follow the members of a type through its versions, from the writer's to the reader's."""
    written, read = versions[0].definition.by_name, versions[-1].definition.by_name
    sources = {name: name for name in written}  # the writer's name, by the current one
    added: dict[str, tuple[Schema, Member]] = {}
    returned: list[str] = []
    for old, new in pairwise(versions):
        links = _link(old, new)
        fresh = [member for member in new.definition.members if member.name not in links.values()]
        sources = {links[name]: source for name, source in sources.items() if name in links}
        added = {links[name]: origin for name, origin in added.items() if name in links}
        for member in fresh:
            if member.name not in sources.values() and _has_returned(versions[0], new, member):
                sources[member.name] = member.name
                returned.append(member.name)
            else:
                added[member.name] = new.schema, member
    return Match({source: read[name] for name, source in sources.items()}, added, returned)


def rename_command(name: str, renamed_fields: Iterable[tuple[str, str]]) -> str:
    """Return the new name of a nested machine's command, from the old and new paths of fields."""
    path, _, method = name.rpartition(".")
    for old, new in renamed_fields:
        if old.startswith(f"{path}.") and old.count(".") == new.count("."):
            return ".".join([*new.split(".")[: name.count(".")], method])
    return name


def correct_command_path(name: str, renamed_fields: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield the possible names of a command that Leto 0.7 or earlier has logged with a wrong path.

    If a machine had a field `_path`, those releases took its value for the machine's own path.
    """
    for old, new in renamed_fields:
        if new.rpartition(".")[2] == "_path" and old.endswith("_path"):
            wrong_path, path = old.removesuffix("_path"), new.removesuffix("_path")
            if name.startswith(wrong_path):
                yield path + name.removeprefix(wrong_path)


def _has_returned(writer: Version, new: Version, member: Member) -> bool:
    """Return whether a new member is one of the writer's, which a deploy has removed by mistake."""
    original = writer.definition.by_name.get(member.name)
    if original is None or new.definition.kind in ENUMS:
        return original is not None
    return original.value == member.value and _is_same_type(
        writer.schema, original, new.schema, member
    )


def _link(old: Version, new: Version) -> dict[str, str]:
    """Return the new name of each member that still exists in the next version."""
    old_names, new_names = old.definition.by_name, new.definition.by_name
    links = {name: name for name in old_names if name in new_names}
    for position, member in enumerate(old.definition.members):
        if member.name in links:
            continue
        is_enum = old.definition.kind in ENUMS
        for candidate in new.definition.members[
            slice(None) if is_enum else slice(position, position + 1)
        ]:
            is_new = candidate.name not in old_names and candidate.name not in links.values()
            if is_new and _is_rename(old, member, new, candidate):
                links[member.name] = candidate.name
                break
    return links


def _is_rename(old: Version, member: Member, new: Version, candidate: Member) -> bool:
    if old.definition.kind in ENUMS:
        return (member.detail or member.value) == (candidate.detail or candidate.value)
    if old.definition.kind not in (*UNIONS, Kind.SUBCLASSES):
        return _is_same_type(old.schema, member, new.schema, candidate)
    if member.shape[0] != "ref" or candidate.shape[0] != "ref":
        return False
    if member.name in new.schema.definitions or candidate.name in old.schema.definitions:
        return False  # both classes exist side by side
    before = old.schema.definitions[member.shape[1]].by_name.keys()
    after = new.schema.definitions[candidate.shape[1]].by_name.keys()
    return before == after or (bool(before & after) and (before < after or after < before))


def _is_same_type(old: Schema, member: Member, new: Schema, candidate: Member) -> bool:
    if format_shape(member.shape) == format_shape(candidate.shape):
        return True
    return old.fingerprint(member.shape) == new.fingerprint(candidate.shape)
