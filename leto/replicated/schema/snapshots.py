"""The translation of a snapshot's fields, which arrive in chunks; see `collection_types`."""

from collections.abc import Iterator
from contextlib import suppress

from leto.levels import EFFECTS_LEVEL, TAGGED_VALUES_LEVEL
from leto.replicated.encoding import to_bytes
from leto.replicated.schema.history import SchemaHistory
from leto.replicated.schema.model import (
    ANY,
    FIELDS,
    Incompatible,
    Member,
    Plain,
    Schema,
    format_place,
)


class FieldTranslator:
    """The translator of one snapshot, which has the schema `writer`, or none."""

    def __init__(self, schemas: SchemaHistory, writer: Schema | None, level: int) -> None:
        self._schemas = schemas
        self._is_described = writer is not None
        if writer is None:
            writer = (level >= TAGGED_VALUES_LEVEL and schemas.first) or schemas.own
        schemas.add(writer)
        self._translator = schemas.translator(writer.id)
        # A rollback drops the newer fields, which the commands of such a class change freely.
        self._undone_paths = {
            path
            for schema in (self._translator.route if level >= EFFECTS_LEVEL else ())
            if schemas.precedes(schema.id, writer.id)
            for path in writer.definitions[FIELDS].by_name
            if path not in schema.definitions[FIELDS].by_name
        }
        self._fields = writer.definitions[FIELDS].by_name
        self._match = self._translator.match(("ref", FIELDS), ("ref", FIELDS))
        self._targets = self._match.targets
        self._seen_paths: set[str] = set()
        self._joined: dict[str, list[Plain]] = {}  # the collections that cannot be read in chunks

    def translate(self, path: str, chunk: Plain) -> Iterator[tuple[str, Plain]]:
        """Yield the reader's path and chunk, unless `finish` does. A removed field has no path."""
        self._seen_paths.add(path)
        if path not in self._targets:
            if path in self._undone_paths:
                if not self._fields[path].has_value(chunk):
                    self._translator.dropped[format_place(("ref", FIELDS), path)] = None
            elif chunk != [] or path not in self._fields:
                yield "" if path in self._fields else path, chunk
        elif _has_same_chunks(self._fields[path], self._targets[path]):
            yield self._translate(path, chunk)
        elif self._fields[path].detail and (type(chunk) is list or path in self._joined):
            join_chunk(self._joined.setdefault(path, []), chunk)
        else:
            self._joined[path] = chunk  # a value has only one chunk

    def finish(self) -> Iterator[tuple[str, Plain]]:
        """Yield the remaining paths and chunks."""
        for path, content in self._joined.items():
            own_path, own_content = self._translate(path, content)
            if _has_duplicates_in_set(own_content, _collection_kinds(self._targets[path])):
                loss = f"the field {own_path} now has a set, which drops the stored duplicates"
                self._translator.losses[loss] = None
            if _has_untyped_set(self._fields[path], self._targets[path]):
                loss = f"the field {own_path} now has Any for a set, which becomes a list"
                self._translator.losses[loss] = None
            yield own_path, own_content
        for path in self._targets if self._is_described else ():
            if path not in self._seen_paths:  # an empty collection has no chunks
                with suppress(Incompatible):  # then there is no data to lose
                    yield self._translate(path, [])
        for path in self._match.added:
            with suppress(Incompatible):
                yield from self._translator.first_default(
                    self._match, ("ref", FIELDS), path
                ).items()

    def _translate(self, path: str, chunk: Plain) -> tuple[str, Plain]:
        target = self._targets[path]
        try:
            chunk = self._translator.member(chunk, self._fields[path], target, f"the field {path}")
        except Incompatible as error:
            if self._is_described:
                raise
            self._schemas.untranslated = str(error)
        return target.name, chunk


def _has_same_chunks(written: Member, read: Member) -> bool:
    """Return whether each of the writer's nested collections is still one of a similar kind."""
    old, new = _collection_kinds(written), _collection_kinds(read)
    return old == new[: len(old)] and ("set" in old or "set" not in new)


def _collection_kinds(field: Member) -> list[str]:
    """Return "dict", "list" or "set" for each of a field's nested collections."""
    return [name.lower().removeprefix("sorted") for name in field.detail.split()]


def _has_untyped_set(written: Member, read: Member) -> bool:
    """Return whether the reader has `Any` in the place of a set, or of a collection of sets."""
    depth, shape = len(_collection_kinds(read)), read.shape
    for _ in range(depth):
        shape = shape[-1]
    return shape == ANY and "set" in _collection_kinds(written)[depth:]


def _has_duplicates_in_set(content: Plain, kinds: list[str]) -> bool:
    if "set" not in kinds or type(content) is not list:
        return False
    if kinds[0] == "set":
        return len(set(map(to_bytes, content))) < len(content)
    children = [pair[1] for pair in content] if kinds[0] == "dict" else content
    return any(_has_duplicates_in_set(child, kinds[1:]) for child in children)


def join_chunk(content: list[Plain], chunk: Plain) -> None:
    """Add the next chunk of a collection to its `content` so far."""
    if type(chunk) is list:
        content.extend(chunk)
    else:
        join_chunk(content[-1][1] if "key" in chunk else content[-1], chunk["more"])
