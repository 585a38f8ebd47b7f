"""The stored forms of values whose type varies: members of unions, and values of `Any`."""

from leto.replicated.schema.model import (
    ANY,
    AS_TUPLE,
    BARE,
    ENUMS,
    UNIONS,
    Definition,
    Incompatible,
    Kind,
    Member,
    Plain,
    Schema,
    Shape,
    parts_of_shape,
)
from leto.replicated.schema.scalars import NO_VALUE, convert_scalar, shape_of_scalar


def split_tag(plain: Plain) -> tuple[str, Plain]:
    """Return the key and the value of a dict with one entry; for other data, the key is empty."""
    return next(iter(plain.items())) if type(plain) is dict and len(plain) == 1 else ("", plain)


def unwrap_member(plain: Plain, schema: Schema, union: Definition) -> tuple[Member, Plain]:
    """Return the member of a union that stored data belongs to, and the data without its tag."""
    tag, content = split_tag(plain)
    if union.kind is Kind.UNION and tag.isdecimal():
        return union.members[int(tag)], content
    exact = [member for member in union.members if member.shape == shape_of_scalar(plain)]
    if exact or len(union.members) == 1:
        return (exact or union.members)[0], plain
    # Like pydantic, prefer the first of the members that use the most fields of the data.
    scores = [_score(plain, schema, member.shape) for member in union.members]
    if not max(scores):
        raise Incompatible(f"{plain!r:.60} is none of {', '.join(union.by_name)}")
    return union.members[scores.index(max(scores))], plain


def wrap_member(plain: Plain, schema: Schema, union: Definition, member: Member) -> Plain:
    """Return the stored form of a member's data. This reverses `unwrap_member`."""
    if union.kind is Kind.UNION:
        return plain if member.detail == BARE else {str(union.members.index(member)): plain}
    chosen, _ = unwrap_member(plain, schema, union)
    if chosen != member:
        raise Incompatible(f"pydantic would read a stored {member.name} as {chosen.name}")
    return plain


def _score(plain: Plain, schema: Schema, shape: Shape) -> int:
    """Return 0 if untagged data cannot have a shape, and otherwise how well it fits."""
    kind = schema.kind_of(shape)
    if kind in ("scalar", "literal"):
        return convert_scalar(plain, shape, shape) is not NO_VALUE
    if kind in ("list", "object"):
        if type(plain) is not (list if kind == "list" else dict):
            return 0
        return all(
            _score(part, schema, parts_of_shape(shape)[-1])
            for part in (plain.values() if isinstance(plain, dict) else plain)
        )
    if shape[0] != "ref" or kind == Kind.NAMED_TUPLE:
        return type(plain) is list
    return _score_definition(plain, schema, schema.definitions[shape[1]])


def _score_definition(plain: Plain, schema: Schema, definition: Definition) -> int:
    members = definition.members
    if definition.kind in ENUMS:
        is_flag = definition.kind is Kind.FLAG and type(plain) is int
        return is_flag or any(member.has_value(plain) for member in members)
    if definition.kind in UNIONS:
        return max(_score(plain, schema, member.shape) for member in members)
    if type(plain) is not dict:
        return 0
    is_valid = all(
        _score(plain[member.name], schema, member.shape)
        if member.name in plain
        else not member.is_required
        for member in members
    )
    return 1 + len(plain.keys() & definition.by_name.keys()) if is_valid else 0


def unwrap_any(plain: Plain, schema: Schema) -> tuple[Shape, Plain]:
    """Return the shape of a value of `Any`, and its data without the tag.

    A class that the schema lacks counts as a scalar.
    """
    if type(plain) is not dict:
        return ("list", ANY) if type(plain) is list else shape_of_scalar(plain), plain
    tag, content = split_tag(plain)
    if tag in ("tuple", "dict"):
        return ("list", ANY, AS_TUPLE) if tag == "tuple" else ("dict", ANY, ANY), content
    name = schema.names_by_tag.get(tag)
    return ("scalar", tag.rpartition(":")[2]) if name is None else ("ref", name), content
