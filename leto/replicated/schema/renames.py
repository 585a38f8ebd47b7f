"""The check that a new version of a program declares each of its renames.

`matching` takes a new name in the place of a vanished one for a rename, because stored histories
rely on that. But `is_admin` may just as well have replaced `is_trial`. So before a version is
deployed, this module follows all types as `translation` would follow the data, and compares each
guess with the `renamed=` of the class. A declaration never changes how data is read.

A name is written as `field`, `Class.member`, `command.parameter`, or `Class` in a union.
"""

from collections.abc import Iterator, Mapping
from itertools import product
from typing import Final

from leto.replicated.machine import Machine, walk_machines
from leto.replicated.schema.matching import (
    Match,
    Version,
    correct_command_path,
    match_members,
)
from leto.replicated.schema.model import (
    ENUMS,
    FIELDS,
    NONE,
    RECORDS,
    UNIONS,
    Kind,
    Member,
    Schema,
    Shape,
    command_key,
    format_shape,
    subclasses_key,
)
from leto.replicated.schema.translation import Translator, element_shapes

_LOCK_FIELDS: Final = ("._leases", "._tokens")  # they come and go with every nested machine
# The kinds between which a field can change and keep its values.
_SIMILAR_KINDS: Final[Mapping[str, str]] = {
    **dict.fromkeys(("float", "Decimal"), "int"),
    **dict.fromkeys(("tuple", "deque"), "list"),
    **dict.fromkeys(RECORDS, Kind.RECORD),
    **dict.fromkeys(ENUMS, Kind.ENUM),
    "object": "dict",
}


def declared_renames(machine: Machine) -> dict[str, str]:
    """Return the renames of a machine, and those of its nested machines with their paths."""
    renames = {}
    for path, owner in walk_machines(machine):
        for old, new in owner.__renamed__.items():
            name = new.partition(".")[0]
            prefix = path if name in vars(owner) or hasattr(type(owner), name) else ""
            renames[prefix + old] = prefix + new
    return renames


def find_unclear_edit(old: Schema, new: Schema, declared: Mapping[str, str]) -> str | None:
    """Return why `new` cannot follow `old` without a guess, and what to do; or None if it can."""
    search = _Search(old, new, declared)
    if search.failures or not search.guesses:
        return next(iter(search.failures + search.replacements), None)
    edits = "; ".join(f"{gone} is gone, and {added} is new" for gone, added in search.guesses)
    line = ", ".join(f'"{gone}": "{added}"' for gone, added in search.guesses)
    return (
        f"{edits}. If that is a rename, add renamed={{{line}}} after Machine in the class statement."
        " Otherwise, remove the old name in one deploy, and add the new one in the next"
    )


class _Search:
    """A walk through the pairs of types in which `new` would read the data of `old`.

    Attributes:
        guesses: The old and new name of each rename that is not declared.
        failures: A message for each declared rename that would not keep its data.
        replacements: A message for each removed field that resembles a new one.
    """

    def __init__(self, old: Schema, new: Schema, declared: Mapping[str, str]) -> None:
        self.guesses: dict[tuple[str, str], None] = {}
        self.failures: list[str] = []
        self.replacements: list[str] = []
        self._old, self._new, self._declared = old, new, declared
        self._translator = Translator([old, new])
        self._visited: set[tuple[Shape, Shape]] = set()
        self._visit(("ref", FIELDS), ("ref", FIELDS))
        for name, result in old.results.items():
            if (new_name := self._translator.command_name(name)) in new.results:
                self._visit(("ref", command_key(name)), ("ref", command_key(new_name)))
                self._visit(result, new.results[new_name])
        for tag, name in old.names_by_tag.items():  # `Any` may hold these
            if (new_name := new.names_by_tag.get(tag, name)) in new.definitions:
                self._visit(("ref", name), ("ref", new_name))

    def _visit(self, written: Shape, read: Shape) -> None:
        if (written, read) in self._visited:
            return
        self._visited.add((written, read))
        kinds = {self._old.kind_of(written), self._new.kind_of(read)}
        if kinds & {*UNIONS}:
            self._visit_union(written, read)
        elif kinds <= {*RECORDS, Kind.FIELDS, Kind.COMMAND} or kinds <= {*ENUMS}:
            if not self._translator.is_subclass(written, read):
                self._visit_members(written, read)
                self._visit_subclasses(written, read)
        else:
            for old, new in _paired_elements(self._old, written, self._new, read):
                self._visit(old, new)

    def _visit_members(self, written: Shape, read: Shape) -> None:
        old, new = self._versions(written[1], read[1])
        match = self._compare(old, new, _prefix_of(written), _prefix_of(read))
        if old.definition.kind not in (*RECORDS, Kind.FIELDS) or new.definition.extra:
            return  # no value is dropped, or pydantic's validators get the old ones
        vanished = [each for each in old.definition.members if each.name not in match.targets]
        for member, (_, added) in product(vanished, match.added.values()):
            is_of_locks = member.name.endswith(_LOCK_FIELDS) or added.name.endswith(_LOCK_FIELDS)
            if not is_of_locks and _kinds_of(self._old, member) & _kinds_of(self._new, added):
                self.replacements.append(
                    f"{_prefix_of(written)}{member.name} is gone, and {_prefix_of(read)}{added.name}"
                    " is new. To rename it, keep its position and type, and declare it in renamed=."
                    " Otherwise, remove the old name in one deploy, and add the new one in the next"
                )

    def _visit_subclasses(self, written: Shape, read: Shape) -> None:
        old, new = subclasses_key(written[1]), subclasses_key(read[1])
        if old in self._old.definitions and new in self._new.definitions:
            self._compare(*self._versions(old, new))

    def _visit_union(self, written: Shape, read: Shape) -> None:
        old = Version(self._old, self._old.alternatives(written))
        new = Version(self._new, self._new.alternatives(read))
        old_shapes, new_shapes = (
            [member.shape for member in each.definition.members if member.shape != NONE]
            for each in (old, new)
        )
        if len(old_shapes) == len(new_shapes) == 1:  # `A | None` has no other member to confuse
            self._visit(old_shapes[0], new_shapes[0])
            return
        match = self._compare(old, new)
        vanished = [each.shape for each in old.definition.members if each.name not in match.targets]
        for shape in vanished:
            if self._old.kind_of(shape) in UNIONS:  # the alias of a union
                self._visit(shape, read)
                continue
            for _, added in match.added.values():
                is_other_class = shape[0] == added.shape[0] == "ref"
                if not is_other_class or self._new.kind_of(added.shape) in UNIONS:
                    self._visit(shape, added.shape)

    def _versions(self, old_name: str, new_name: str) -> tuple[Version, Version]:
        return (
            Version(self._old, self._old.definitions[old_name]),
            Version(self._new, self._new.definitions[new_name]),
        )

    def _compare(self, old: Version, new: Version, prefix: str = "", new_prefix: str = "") -> Match:
        """Check what has become of each member of a type, and visit the members' own types."""
        match = match_members((old, new))
        pairs = [(name, target.name) for name, target in match.targets.items()]
        is_machine = old.definition.kind is Kind.FIELDS
        old_names = {prefix + name for name in old.definition.by_name}
        new_names = {new_prefix + name for name in new.definition.by_name}
        for member in old.definition.members:
            gone, actual = prefix + member.name, None
            if (target := match.targets.get(member.name)) is not None:
                actual = new_prefix + target.name
                self._visit(member.shape, target.shape)
            declared = self._declared_name(gone, is_field=is_machine)
            if declared == actual:
                continue
            if actual == new_prefix + member.name:
                # A declaration may be left over from an earlier deploy, and its name in use again.
                is_swap = declared in old_names and self._declared.get(declared or "") == gone
                if is_swap or declared in new_names - old_names:
                    self.failures.append(_describe_failed_rename(gone, declared, old))
            elif actual is None or declared in new_names:
                self.failures.append(_describe_failed_rename(gone, declared, old))
            elif actual not in correct_command_path(gone, pairs):
                guess = _without_common_end(gone, actual) if is_machine else (gone, actual)
                self.guesses[guess] = None
        return match

    def _declared_name(self, name: str, *, is_field: bool) -> str | None:
        """Return the declared new name. The rename of a nested machine covers its fields."""
        if name in self._declared or not is_field:
            return self._declared.get(name)
        for old, new in self._declared.items():
            if name.startswith(f"{old}."):
                return new + name.removeprefix(old)
        return None


def _describe_failed_rename(gone: str, declared: str | None, old: Version) -> str:
    kept = "position and type"
    if old.definition.kind in ENUMS:
        kept = "value"
    elif old.definition.kind in (*UNIONS, Kind.SUBCLASSES):
        kept = "position and the names of its fields"
    return (
        f"renamed= turns {gone} into {declared}, but its data would not get there. Keep its {kept},"
        " and make any other edit of these names in a later deploy"
    )


def _prefix_of(definition: Shape) -> str:
    owner = format_shape(definition)
    return "" if owner == FIELDS else f"{owner.removesuffix('()')}."


def _without_common_end(old_path: str, new_path: str) -> tuple[str, str]:
    """Shorten the paths of a field to those of the nested machine that was renamed, if any."""
    old, new = old_path.split("."), new_path.split(".")
    while old[1:] and new[1:] and old[-1] == new[-1]:
        del old[-1], new[-1]
    return ".".join(old), ".".join(new)


def _paired_elements(
    old: Schema, written: Shape, new: Schema, read: Shape
) -> Iterator[tuple[Shape, Shape]]:
    """Yield the shapes at the same place in two containers; nothing for other types."""
    sides = [
        (schema, ("dict", *shape[1:]) if shape[0] == "object" else shape)
        for schema, shape in ((old, written), (new, read))
    ]
    length = max(len(element_shapes(*side, 1) or ()) for side in sides)
    yield from zip(*(element_shapes(*side, length) or () for side in sides), strict=False)


def _kinds_of(schema: Schema, member: Member) -> set[str]:
    """Return the rough kinds of a member's values, which small edits of its type do not change."""
    shapes = [alternative.shape for alternative in schema.alternatives(member.shape).members]
    kinds = {
        shape[1] if shape[0] == "scalar" else schema.kind_of(shape)
        for shape in shapes
        if shape != NONE
    }
    return {_SIMILAR_KINDS.get(kind, kind) for kind in kinds}
