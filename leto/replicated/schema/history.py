"""The schemas that a node knows, as a tree in which each one's parent was deployed before it.

A log may hold calls from many deploys ago. They are translated along the tree, so that a node that
replays them gets the same data as one that took a snapshot after each deploy.
"""

from collections.abc import Iterator

from leto.replicated.schema import record_edits
from leto.replicated.schema.model import FIELDS, Incompatible, Member, Schema
from leto.replicated.schema.translation import Translator


class SchemaHistory:
    """The known schemas, and the translators from them to that of this program.

    Attributes:
        own: The schema of this program.
        first: The first schema of the log, if known. Its program has read the data from before
            `DESCRIBED_TYPES_LEVEL`, which has no schema, and so has decided what that data means.
        untranslated: Why some of that data was read with this program's types instead.
        edited_defaults: The edits since the translated data that could explain a difference.
        edited_fields: The machine's fields that another schema lacks, or has with another type.
        edited_keys: Those whose keys, or whose elements in a set or sorted list, had another type.
    """

    def __init__(self, own: Schema) -> None:
        self.own = own
        self.first: Schema | None = None
        self.untranslated: str | None = None
        self.edited_defaults: dict[str, None] = {}
        self.edited_fields: set[str] = set()
        self.edited_keys: set[str] = set()
        self._other_edits: dict[str, None] = {}
        self._dropped_extras: dict[str, None] = {}
        self._schemas = {own.id: own}
        self._parents: dict[str, str] = {}  # empty for the first schema
        self._newest_id = ""  # the parent of a schema that is not in the log yet
        self.is_own_pending = True  # this program may yet be logged with another parent
        self._translators: dict[str, Translator] = {}

    def __contains__(self, schema_id: str) -> bool:
        return schema_id in self._schemas

    def __getitem__(self, schema_id: str) -> Schema:
        return self._schemas[schema_id]

    def add(self, schema: Schema, parent_id: str | None = None) -> None:
        """Add a schema, with its parent if the log has that."""
        if schema.id not in self._schemas:
            self.edited_fields |= _edited_fields(schema, self.own)
            self.edited_keys.update(_fields_with_edited_keys(schema, self.own))
        schema = self._schemas.setdefault(schema.id, schema)
        if parent_id is not None:
            self._parents[schema.id] = parent_id
            if not parent_id:
                self.first = self.first or schema

    def add_pruned(self, schema_id: str, parent_id: str) -> None:
        """Add the place of a schema that a snapshot omits, because no translation needs it."""
        self._parents[schema_id] = parent_id

    def own_parent_after(self, newest_id: str) -> str:
        """Return the parent that this program's schema gets if it is deployed after `newest_id`.

        A rollback keeps its place. But a version that was abandoned, and is now deployed again,
        follows the versions in between.
        """
        if self.own.id in self._parents and self.own.id in self._ancestors(
            newest_id, self._parents
        ):
            return self._parents[self.own.id]
        return newest_id

    def set_newest(self, schema_id: str) -> None:
        """Record which schema was deployed last, and update the routes.

        Raises:
            Incompatible: Data that was already translated would now be translated differently.
        """
        self._newest_id = schema_id
        for writer_id, used in self._translators.items():
            translator = self.between(writer_id, self.own.id)
            if translator.route != used.route:
                if (name := used.find_disagreement(translator)) is not None:
                    raise Incompatible(f"{name} was edited in a deploy that this node has missed")
                translator.dropped |= used.dropped
                self._translators[writer_id] = translator

    def forget_translations(self) -> None:
        """Note that a snapshot replaces all data that was translated so far."""
        self._translators.clear()

    def translator(self, writer_id: str) -> Translator:
        """Return the translator from a schema to this program's, or raise `Incompatible`."""
        if writer_id not in self._translators:
            if writer_id not in self._schemas:
                raise Incompatible("the log lacks the description of its types")
            self._translators[writer_id] = self.between(writer_id, self.own.id)
            versions = self._schemas[writer_id], self.own
            self.edited_defaults |= dict.fromkeys(record_edits.edited_defaults(*versions))
            self._other_edits |= dict.fromkeys(record_edits.irreversible_removals(*versions))
            self._dropped_extras |= dict.fromkeys(record_edits.dropped_extras(*versions))
        return self._translators[writer_id]

    def note_replaced(self, schema_id: str) -> None:
        """Note which schema this host had before it was started with this program."""
        if self.own.id in self._ancestors(schema_id, self._parents):
            edits = record_edits.fields_after_rollback(self._schemas[schema_id], self.own)
            self._other_edits |= dict.fromkeys(edits)

    def translator_without_schema(self) -> Translator | None:
        """Return the translator for data without a schema, or None if it is read as it is."""
        return (
            None if self.first is None or self.first is self.own else self.translator(self.first.id)
        )

    def between(self, writer_id: str, reader_id: str) -> Translator:
        """Return a new translator between two known schemas."""
        parents = self._parents
        if self.is_own_pending:
            parents = parents | {self.own.id: self.own_parent_after(self._newest_id)}
        up, down = self._ancestors(writer_id, parents), self._ancestors(reader_id, parents)
        route = [writer_id, reader_id]
        if common := next(filter(set(down).__contains__, up), None):
            route = up[: up.index(common)] + down[down.index(common) :: -1]
        schemas = [self._schemas[schema_id] for schema_id in route if schema_id in self._schemas]
        return Translator(schemas, has_classes=reader_id == self.own.id)

    def _ancestors(self, schema_id: str, parents: dict[str, str]) -> list[str]:
        ancestors: dict[str, None] = {}
        while (schema_id in self._schemas or schema_id in parents) and schema_id not in ancestors:
            ancestors[schema_id] = None
            schema_id = parents.get(schema_id, self._newest_id)
        return list(ancestors)

    def precedes(self, earlier_id: str, later_id: str) -> bool:
        """Return whether a schema was deployed after the first one, or after a variant of it."""
        first, second = (self._schemas[each].types_id for each in (earlier_id, later_id))
        lineage = [
            self._schemas[each].types_id
            for each in reversed(self._ancestors(later_id, self._parents))
            if each in self._schemas
        ]
        return first in lineage[: lineage.index(second)]

    def known(self) -> list[Schema]:
        """Return all schemas."""
        return list(self._schemas.values())

    def dropped_places(self) -> list[str]:
        """Return the removed fields whose values the translations have dropped."""
        return [place for translator in self._translators.values() for place in translator.dropped]

    def losses(self) -> list[str]:
        """Describe the data that the translations have lost, perhaps without intention."""
        losses = [loss for translator in self._translators.values() for loss in translator.losses]
        return [*losses, *self._dropped_extras]

    def notices(self) -> Iterator[str]:
        """Yield what the programmer should know about the translations so far."""
        yield from (*self.losses(), *self.edited_defaults, *self._other_edits)
        for translator in self._translators.values():
            for place, name in translator.renamed.items():
                yield f"{place} was renamed to {name}"
            yield from map(record_edits.describe_returned, translator.returned)
            for place in translator.reordered:
                yield f"{place} is no longer sorted, and may not have kept its order"
            for place in translator.dropped:
                yield f"{place} was removed, although it has values"
        if self.untranslated is not None:
            yield f"data of an earlier release of Leto may have changed: {self.untranslated}"


def _edited_fields(other: Schema, own: Schema) -> set[str]:
    other_types, own_types = (
        {
            (field.name, field.detail, schema.fingerprint(field.shape))
            for field in schema.definitions[FIELDS].members
        }
        for schema in (other, own)
    )
    return {path for path, _, _ in own_types - other_types}


def _fields_with_edited_keys(other: Schema, own: Schema) -> Iterator[str]:
    before = other.definitions[FIELDS]
    for position, field in enumerate(own.definitions[FIELDS].members):
        renamed = next(iter(before.members[position:]), None)
        earlier, key_types = before.by_name.get(field.name, renamed), _key_types(own, field)
        if earlier is not None and key_types and key_types != _key_types(other, earlier):
            yield field.name


def _key_types(schema: Schema, field: Member) -> list[str]:
    """Return the fingerprints of the composite values by which a field's changes find a place."""
    shape, fingerprints = field.shape, []
    for class_name in field.detail.split():
        if class_name != "list" and shape[1][0] != "scalar":
            fingerprints.append(schema.fingerprint(shape[1]))
        shape = shape[-1]
    return fingerprints
