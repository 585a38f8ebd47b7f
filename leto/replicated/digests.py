"""Digests of a machine's fields, by which nodes compare their data.

Digests are stored in logs. A release that computes them differently must also change the
fingerprints, so that they are not compared with those of earlier releases.
"""

import re
from collections.abc import Collection
from hashlib import blake2b
from typing import Final, TypeAlias

from leto.levels import EFFECTS_LEVEL
from leto.replicated import collection_types
from leto.replicated.collection_types import Chunks, collection_names, wrapped_collections
from leto.replicated.effects.reconstruction import reconstructing_type
from leto.replicated.encoding import to_bytes
from leto.replicated.machine import Machine, context_of, walk_fields
from leto.replicated.pydantic_support import PRIVATE, UNSET
from leto.replicated.schema.model import FIELDS, Schema
from leto.steps import Steps

Digests: TypeAlias = dict[str, list[str]]
"""The fingerprint of the type and the digest of the content, by the path of each field."""

RECONSTRUCTED: Final = " reconstructed"
"""The suffix of the path for a second digest of a field; see `effects.reconstruction`."""

_CHUNKS_PER_STEP: Final = 4  # about 2 ms for small records
# A version that lacks a field cannot know whether it was set to its default explicitly.
_UNSET_NAMES: Final = re.compile(rb',"%b":\[[^]]*]' % UNSET.encode())
_PRIVATE_ATTRIBUTES: Final = re.compile(
    rb',?"%b":\{(?:"(?:[^"\\]|\\.)*"[:,]?)*}' % PRIVATE.encode()
)


def digest_fields(
    machine: Machine, schema: Schema, reconstructed: Collection[str] = ()
) -> Steps[Digests]:
    """Freeze the fields now, and return the steps that digest them; `reconstructed` ones twice."""
    view, has_effects = (
        context_of(machine).undo_log.freeze(),
        context_of(machine).level >= EFFECTS_LEVEL,
    )
    chunks = {
        path: field.stored_type.encode_chunks(vars(owner)[field.name], view)
        for path, owner, field in walk_fields(machine)
        # A set that is one value has no fixed order, which is harmless if only one node uses it.
        if not (has_effects and "set" in wrapped_collections(field.stored_type))
    }
    for path, owner, field in walk_fields(machine):
        if path in reconstructed:
            chunks[path + RECONSTRUCTED] = reconstructing_type(field.stored_type).encode_chunks(
                vars(owner)[field.name], context_of(machine).undo_log.freeze()
            )
    collections = {
        path: " ".join(collection_names(field.stored_type))
        for path, _, field in walk_fields(machine)
    }
    return _digest_chunks(chunks, collections, schema)


def _digest_chunks(
    chunks: dict[str, Chunks], collections: dict[str, str], schema: Schema
) -> Steps[Digests]:
    digests, work = {}, 0.0
    chunk_limits = collection_types.CHUNK_ELEMENTS, collection_types.CHUNK_BYTES
    for path, field_chunks in chunks.items():
        field = schema.definitions[FIELDS].by_name[path.removesuffix(RECONSTRUCTED)]
        digest = blake2b(digest_size=8)
        for chunk, size in field_chunks:
            digest.update(_without_own_marks(to_bytes(chunk)))
            work += size
            if work >= _CHUNKS_PER_STEP:
                work = 0.0
                yield
        layout = to_bytes([schema.fingerprint(field.shape), collections[field.name], chunk_limits])
        digests[path] = [blake2b(layout, digest_size=4).hexdigest(), digest.hexdigest()]
    return digests


def _without_own_marks(chunk: bytes) -> bytes:
    """Remove the marks of pydantic's models on which hosts need not agree."""
    if PRIVATE.encode() in chunk:  # much faster than the search for an optional comma
        chunk = _PRIVATE_ATTRIBUTES.sub(b"", chunk)
    return _UNSET_NAMES.sub(b"", chunk)


def differing_fields(first: Digests, second: Digests) -> list[str]:
    """Return the fields that have the same type in both, but not the same content."""
    return [
        path
        for path, (fingerprint, digest) in first.items()
        if path in second and second[path][0] == fingerprint and second[path][1] != digest
    ]
