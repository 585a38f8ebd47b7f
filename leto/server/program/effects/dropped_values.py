"""The record of which hosts have dropped stored values, because their version lacks a field.

A *place* names a field of the machine or of a record, such as `Job.created_ms`. A host that was
rolled back drops the values of the newer places. If it then takes a snapshot, they are missing even
after the newer version returns. So a snapshot lists what its data lacks, and each host reports its
list in the log with DROPPED. A place stands for the field of that name in any known schema.
"""

from functools import lru_cache
from itertools import product

from leto.replicated.schema.history import SchemaHistory
from leto.replicated.schema.model import (
    ANY,
    CONTAINERS,
    FIELDS,
    RECORDS,
    UNIONS,
    Kind,
    Schema,
    Shape,
    format_place,
    parts_of_shape,
    subclasses_key,
)
from leto.replicated.schema.translation import Translator


class DroppedValues:
    """The places whose values this copy lacks, and those that the other hosts have reported.

    Attributes:
        in_snapshot: The places that the restored snapshot has lacked.
        by_host: The last report of each host that lacks any. This is replicated state.
    """

    def __init__(self, schemas: SchemaHistory) -> None:
        self._schemas = schemas
        self.in_snapshot: set[str] = set()
        self.by_host: dict[str, list[str]] = {}

    @property
    def own(self) -> set[str]:
        """All places whose values this copy lacks."""
        return self.in_snapshot.union(self._schemas.dropped_places())

    @property
    def missing(self) -> set[str]:
        """The dropped places that this version has, where it shows defaults instead of values."""
        return self.select(self.in_snapshot, self._schemas.own)

    @property
    def missing_fields(self) -> list[str]:
        """The fields of the machine that this copy has dropped as a whole, and has again."""
        paths = self._schemas.own.definitions[FIELDS].by_name if self.in_snapshot else ()
        return [path for path in paths if format_place(("ref", FIELDS), path) in self.in_snapshot]

    def select(self, places: set[str], schema: Schema) -> set[str]:
        """Return those places that a schema has, even if it has renamed them or their class."""
        found = places & places_of(schema)
        for other in self._schemas.known() if found != places else ():
            if (places - found) & places_of(other):
                route = self._schemas.between(other.id, schema.id).route
                found |= places & _surviving_places(tuple(route))
        return found

    def of_host(self, name: str) -> set[str]:
        """Return the places that a host has reported."""
        return set(self.by_host.get(name, ()))

    def apply_report(self, name: str, *places: str) -> None:
        """Apply a DROPPED request."""
        self.by_host.pop(name, None)
        if places:
            self.by_host[name] = list(places)


@lru_cache(256)
def places_of(schema: Schema, path: str | None = None) -> frozenset[str]:
    """Return the places in the data of one field of the machine, or of all."""
    machine = "ref", FIELDS
    shapes = [machine if path is None else schema.definitions[FIELDS].by_name[path].shape]
    places: list[str] = []
    for shape in shapes:  # grows meanwhile
        inner = list(parts_of_shape(shape)) if shape[0] in CONTAINERS else []
        if shape == ANY:
            inner = [("ref", name) for name in schema.names_by_tag.values()]
        elif shape[0] == "ref" and shape[1] in schema.definitions:
            members = schema.definitions[shape[1]].members
            places += [format_place(shape, member.name) for member in members]
            inner = [*[member.shape for member in members], ("ref", subclasses_key(shape[1]))]
        shapes += [each for each in dict.fromkeys(inner) if each not in shapes]
    return frozenset(places)


@lru_cache(256)
def _surviving_places(route: tuple[Schema, ...]) -> frozenset[str]:
    """Return the places of a route's first schema whose values may reach its last one."""
    translator, places = Translator(route), set()
    writer, reader = route[0], route[-1]
    pairs: list[tuple[Shape, ...]] = [(("ref", FIELDS),) * 2]
    for written, read in pairs:  # grows meanwhile
        kinds = {writer.kind_of(written), reader.kind_of(read)}
        inner: list[tuple[Shape, ...]] = []
        if kinds.intersection(UNIONS):
            members = product(
                writer.alternatives(written).members, reader.alternatives(read).members
            )
            inner = [(old.shape, new.shape) for old, new in members]
        elif kinds.issubset(CONTAINERS):
            inner = list(zip(parts_of_shape(written), parts_of_shape(read), strict=False))
        elif kinds.issubset((*RECORDS, Kind.FIELDS, Kind.SUBCLASSES)):
            for name, target in translator.match(written, read).targets.items():
                places.add(format_place(written, name))
                inner.append((writer.definitions[written[1]].by_name[name].shape, target.shape))
            old_key, new_key = subclasses_key(written[1]), subclasses_key(read[1])
            if old_key in writer.definitions and new_key in reader.definitions:
                inner.append((("ref", old_key), ("ref", new_key)))
        pairs += [pair for pair in dict.fromkeys(inner) if pair not in pairs]
    return frozenset(places)
