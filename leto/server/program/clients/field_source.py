"""The content of a host's fields for its clients: whole fields, single entries, and changes."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from leto.replicated import NotPlain
from leto.replicated.collection_types import DictType
from leto.replicated.effects.formats import REPLACE
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.machine import walk_fields
from leto.replicated.schema.model import FIELDS
from leto.replicated.schema.snapshots import join_chunk
from leto.replicated.state import encode_lines, freeze
from leto.server.program.clients.access import is_public, visible_schema
from leto.server.program.effects.recent import Revision
from leto.server.program.replicated_machine import ReplicatedMachine


class Subscription(NamedTuple):
    """The fields whose changes a client gets.

    Attributes:
        keys: The bytes of which one occurs in each effect on those fields.
        other_keys: The same for all other fields.
    """

    paths: frozenset[str] = frozenset()
    keys: tuple[bytes, ...] = ()
    other_keys: tuple[bytes, ...] = ()
    is_restricted: bool = True


class FieldSource:
    """The fields of one host. Paths are those of its own class."""

    def __init__(self, machine: ReplicatedMachine) -> None:
        self._machine = machine
        self._schemas = machine.commands.schemas
        self._own_id = self._schemas.own.id.encode()
        self._selections: dict[tuple[bytes, bytes, frozenset[str], bool], bytes] = {}

    def copy(self, paths: Iterable[str], *, is_restricted: bool) -> Iterator[bytes]:
        """Return the lines of a snapshot of these fields, as they are now."""
        fields = [field for field in freeze(self._machine.machine) if field[0] in paths]
        return encode_lines(fields, visible_schema(self._schemas.own, is_restricted=is_restricted))

    def pick(self, keys_by_path: dict[str, list[object]]) -> bytes:
        """Return effects that leave only these keys in their dicts, and the sizes of the dicts."""
        effects, sizes = {}, {}
        for path, owner, field in walk_fields(self._machine.machine):
            if path in keys_by_path and isinstance(kind := field.stored_type, DictType):
                stored, entries = vars(owner)[field.name], list[object]()
                effects[path], sizes[path] = [REPLACE, entries], len(stored)
                try:
                    for chunk, _ in kind.encode_entries(stored, keys_by_path[path]):
                        join_chunk(entries, chunk)
                except Exception as error:  # a key's `__hash__` or `__eq__` may raise anything
                    raise NotPlain(f"the field {path}: {error}") from error
        return to_bytes([effects, sizes])

    def subscribe(self, paths: Iterable[str], *, is_restricted: bool) -> Subscription:
        """Return the subscription of those of these fields that exist."""
        keys = {
            path: to_bytes(path) + b":" for path in self._schemas.own.definitions[FIELDS].by_name
        }
        known = frozenset(filter(keys.__contains__, paths))
        return Subscription(
            known,
            tuple(key for path, key in keys.items() if path in known),
            tuple(key for path, key in keys.items() if path not in known),
            is_restricted,
        )

    def select(self, revisions: list[Revision], subscription: Subscription) -> list[bytes]:
        """Return the effects on the fields of a subscription, each after its schema's id."""
        selected = []
        for schema_id, calls, _ in revisions:
            is_own = schema_id == self._own_id
            for encoded in calls:
                if is_own and not any(map(encoded.__contains__, subscription.other_keys)):
                    selected.append(schema_id + encoded)
                elif not is_own or any(map(encoded.__contains__, subscription.keys)):
                    key = schema_id, encoded, subscription.paths, subscription.is_restricted
                    if key not in self._selections:
                        self._selections[key] = self._cut(schema_id, encoded, subscription)
                    selected.append(self._selections[key])
        return selected

    def forget_selections(self) -> None:
        """Free the results of `select` that clients with the same fields have shared."""
        self._selections.clear()

    def _cut(self, schema_id: bytes, encoded: bytes, subscription: Subscription) -> bytes:
        machine = "ref", FIELDS
        targets = self._schemas.translator(schema_id.decode()).match(machine, machine).targets

        def is_followed(path: str) -> bool:
            if path in targets:
                return targets[path].name in subscription.paths
            return is_public(path) or not subscription.is_restricted  # the client may have it

        effects = from_bytes(encoded)
        return schema_id + to_bytes({path: effects[path] for path in filter(is_followed, effects)})
