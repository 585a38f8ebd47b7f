"""The mapping from the type codes in snapshots to the collection classes."""

from typing import Final

from leto.kv.storage.collection import Collection
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.kv.types.hashes import Hash
from leto.kv.types.lists import List
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import SortedSet
from leto.kv.types.streams.value import Stream

COLLECTION_TYPES: Final[dict[int, type[Collection]]] = {
    kind.code: kind for kind in (Hash, List, Set, SortedSet, Stream, ExpiringHash)
}
